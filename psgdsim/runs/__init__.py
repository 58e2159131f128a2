"""Running scenarios: single runs in either mode, resuming, sweeps, replay, run folders and trackers.

`run` reads a scenario, and `preflight` validates it and chooses the workload: a strategy or a user's script.
`execute` creates the run folder and lets the workload train, in the simulator or on real ranks. `results` writes the
outcome to the folder and reads it back. `resume` and `sweeps` call the same `execute`. Read `run` first.
"""
