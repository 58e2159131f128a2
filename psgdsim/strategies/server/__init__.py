"""Parameter servers: synchronous, asynchronous, with bounded staleness, sharded, and elastic averaging.

The programs in `workers` push encoded gradients. The program in `server`, or a subclass in `sync_modes` or `shards`,
collects the gradients, steps the optimizer, and replies with parameters, which `downlink` may compress. `easgd` has a
separate worker and server.

Read `parameter_server` first, which chooses the programs, then `server` and `workers`.
"""
