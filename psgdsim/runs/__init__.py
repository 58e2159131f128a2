"""Running scenarios: single runs in either mode, resuming, sweeps, replay, run folders and trackers.

Begin with `run`.
"""
