"""The interfaces that strategies are written against, the same in simulated and real runs.

A strategy's program receives a `Node` and a `Task`. The task binds model, data, optimizer and codec into kernels,
which the program runs with `node.compute`. The results go to other ranks directly or through `collectives`;
`wire` defines the byte format, and `mailbox` holds messages until `recv`. `views` says which ranks take part. The
drivers record events in `trace`, `evaluation` computes the model's `metrics`, and `stop_rules` ends the run.

Read `node` first, and then `task`.
"""
