"""Real mode: the same programs as operating-system processes that communicate over TCP.

Begin with `coordinator.run` and `worker.main`.
"""
