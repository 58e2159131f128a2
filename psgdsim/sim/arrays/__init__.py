"""The group clock: a run without values in which one program stands for all workers, whose clocks are arrays.

`node` runs the first worker's program, `prices` times each collective for all groups at once, and `run` has the loop.
"""
