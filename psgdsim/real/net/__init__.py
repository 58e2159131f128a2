"""TCP connections between processes: authentication, TLS, frames and the mesh of ranks.

Begin with `connection`, then `tcp` and `mesh`.
"""
