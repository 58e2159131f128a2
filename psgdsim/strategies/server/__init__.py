"""Parameter servers: synchronous, asynchronous, with bounded staleness, sharded, and elastic averaging.

Begin with `parameter_server`, then `server` and `workers`.
"""
