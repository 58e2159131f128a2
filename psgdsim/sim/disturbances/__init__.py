"""Disturbances during a simulated run: rank failures, link changes and network partitions.

`cluster` builds the network and starts the scenario's `link_changes`. `faults` crashes, freezes and slows ranks, and
takes links down. `partitions` disconnects the ranks behind a link that stays down for the heartbeat timeout.
Read `cluster` first.
"""
