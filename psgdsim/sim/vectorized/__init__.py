"""The values of workers in lock step, computed by one program for all and without any time.

A clock runs the same programs without values, and lets `training` catch up after each step. The `nodes` defer kernels
to `values.vectorized`, and `gossip` mixes all workers at once. Read `training` first.
"""
