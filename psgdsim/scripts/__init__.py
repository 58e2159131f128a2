"""A user's `torchrun` script in place of a strategy: PyTorch computes the values, and psgdsim keeps the time.

`processes` has an agent start each rank. There, `watcher` runs the script and notes what it does in a `record`.
`timing` turns that into an ordinary program without values. Only `watcher` imports PyTorch, and it imports no jax.
"""
