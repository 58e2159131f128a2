"""The tape: kernel calls are recorded without values, and played later in a compiled loop.

A small model's kernel takes a few microseconds, far less than calling it from Python. `backend` therefore only writes
an instruction for each call, and returns handles into the tape's `memory`. `player` compiles the loop that executes the
instructions. The tape is played in stretches: when a value is needed, or when enough calls are waiting. No bit of a
result depends on where a stretch ends. Read `backend` first.
"""
