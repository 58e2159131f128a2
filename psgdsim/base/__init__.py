"""The lowest layer: errors, units, registries, random streams, pytrees, files and the operating system.

Every other layer imports these helpers, which import no other layer. A scenario's values pass through `units`,
and `parts` builds the scenario's specs. Users' tables come in through `tables`, and checkpoints and
results go out through `io`. `xla` wraps jax's compiler, and `system` the operating system. Messages leave
through `output`.

Read `errors` first, and then `parts.registry`.
"""
