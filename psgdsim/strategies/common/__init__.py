"""Building blocks that the families of strategies share.

A worker computes an update with `gradients` or `local_step`. Without a server, `averaging` takes the mean over ranks
with one of the `coders`. A server receives updates through `workers` and combines them with `aggregator`. `state`
defines how these components are saved in a checkpoint.

Read `averaging` first.
"""
