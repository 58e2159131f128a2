"""The vectorized engine: one program runs for all workers, beside a server that handles all messages at once.

The node in `workers` defers kernels to `values.vectorized`, and exchanges a `burst` of messages, one per worker, with
the `server`. At the end, `reports` splits the shared log and `timeline` into one report per worker.
Read `workers` first.
"""
