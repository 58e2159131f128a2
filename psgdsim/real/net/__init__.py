"""TCP connections between processes: authentication, TLS, frames and the mesh of ranks.

`tcp` opens a socket, authenticates it with `handshake`, and returns a `Connection`. `frames` packs a payload, and
`mesh` queues the frame on the connection to the destination. Where needed, `seal` or `tls` protects the bytes. The
destination's mesh decodes the frame and delivers it to the node.

Read `connection` first, then `tcp` and `mesh`.
"""
