"""The coordinator: rendezvous, barriers, failure detection, checkpoints and the results of a run.

`group` starts the processes (`launching`) and assigns ranks (`rendezvous`). `members` puts incoming messages into
one event queue. `supervisor` reads the queue, handles heartbeats and failures, and passes the other events to the
training loop in `barriers`. Step rows and states go to disk through `rows` and `checkpoints`. At the end, `results`
collects the ranks' reports.

Read `run` first, then `group`.
"""
