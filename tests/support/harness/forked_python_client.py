"""Stands in for `python`; its first argument is the socket of `forked_python.py`, which runs the others."""

import json
import os
import signal
import socket
import sys

address, *arguments = sys.argv[1:]
with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
    server.connect(address)
    request = {"arguments": arguments, "folder": os.path.realpath("."), "environment": dict(os.environ)}
    socket.send_fds(server, [json.dumps(request).encode()], [0, 1, 2])
    for signum in (signal.SIGINT, signal.SIGTERM):
        signal.signal(signum, lambda signum, _: server.send(b"%d" % signum))
    answer = server.recv(16)
if answer == b"unfit":
    os.execv(sys.executable, [sys.executable, *arguments])
code = int(answer)
sys.exit(code if code >= 0 else 128 - code)
