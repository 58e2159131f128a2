"""The simulated network: routing of messages, sharing of links, and link statistics.

`transport` takes a rank's message and passes the size to `network`, which finds the path between the hosts. A
carrier (`carriers`, `store_and_forward`) decides when the message arrives; the fluid carrier gets rates from
`fluid` and `max_min`. `link_stats` samples the link counters. `ring_model` and `all_to_all_model` time whole
collectives without simulating messages. Read `network` first.
"""
