"""The machines and members of a run.

`hosts` parses a hosts file, and `placement` assigns the ranks to the listed machines. `coordinator`, `relay` and
`quorum` derive the coordinator's latencies, the relay's location and the first members from a scenario. Read `hosts`
first.
"""
