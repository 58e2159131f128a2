"""The control plane: typed messages between the coordinator and its workers.

Begin with `messages`, then `channel`.
"""
