"""The coordinator: rendezvous, barriers, failure detection, checkpoints and the results of a run.

Begin with `run`, then `group`.
"""
