"""The lowest layer: errors, units, registries, random streams, pytrees, files and the operating system.

Every other layer imports these helpers, and they import no other layer. A scenario's values pass through `units`,
and its specs through `registry`, which builds the parts. Users' tables come in through `tables`, and checkpoints and
results go out through `io`. `xla` wraps jax's compiler, and `system` the operating system.

Read `errors` first, and then `registry`.
"""
