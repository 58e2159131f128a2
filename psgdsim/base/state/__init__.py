"""Saved state: the values of a program, a worker or a codec as plain data, without pickle.

Read `containers` first. Every walk over a state uses that module's list of allowed containers.
`serialiser` turns a state into an outline and back. `snapshots` adds references between the attributes of objects.

Simulated times depend on the size of a state, and replays on the checksum, so the bytes of a value must not change.
"""
