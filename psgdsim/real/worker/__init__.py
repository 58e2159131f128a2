"""The worker: one rank, which runs a strategy's program over TCP.

Begin with `main`, then `lifecycle` and `node`.
"""
