"""Simulated checkpoints, from which ranks restart in virtual time, and the checkpoint files that resume a run.

In virtual time, `saving` collects the ranks' states; after a fatal loss, `restarts` replaces all processes and
`rewinding` drops the later results. On disk, `resuming` saves the live values that `rank_values` tracks, and a resumed
run replays the clock up to the checkpoint. Read `saving` first for restarts, and `resuming` for the files.
"""
