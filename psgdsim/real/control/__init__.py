"""The control plane: typed messages between the coordinator and its workers.

`messages` and `emulation` define the messages, `envelope` encodes them, and `channel` sends them between heartbeats.
`parcels` streams trees of arrays, such as checkpoints, as a series of messages. `peering` connects the workers to each
other, at the addresses that the coordinator has sent.

Read `messages` first, then `channel`.
"""
