"""The worker: one rank, which runs a strategy's program over TCP.

`main` connects to the coordinator. `lifecycle` builds the experiment from the received scenario, warms up, and
runs the program on a `node`, which turns the program's calls into kernels and frames. After each step, `barriers`
decides whether to continue. Progress, states and results go to the coordinator through `heartbeat`, `checkpoints` and
`reports`.

Read `main` first, then `lifecycle` and `node`.
"""
