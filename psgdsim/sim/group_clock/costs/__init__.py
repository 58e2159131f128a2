"""Cost models of collectives: times, bytes and link loads, computed once for all groups that run a collective.

`cache` takes a collective and its payload, routes the messages with `flows`, and builds a model from `rings`,
`bursts` or `trees`. The model maps the workers' entry times to their end times. `disturbed` and `disturbed_traffic`
estimate the effect of disturbances. Read `base` first.
"""
