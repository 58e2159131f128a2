"""TCP connections between processes: authentication, TLS, frames and the mesh of ranks.

`tcp` opens a socket, proves the `token` with `handshake`, and returns a `Connection`. `frames` packs a payload, and
`mesh` queues the frame on the connection to the destination. Between machines, `tls` encrypts the bytes, with keys
from `certificates`. The destination's mesh decodes the frame and delivers it to the node.

Read `connection` first, then `tcp` and `mesh`.
"""
