"""Local SGD and low-communication training: DiLoCo, its variants and its rivals.

In `local_sgd`, each worker takes the local steps of a round, the workers average their changes, and an outer step
(`outer_optimizers`) turns the mean change into the next model. Most variants replace one of these three parts, and
`islands` shards each worker. In `async_diloco`, `decoupled_diloco` and `halos`, a server takes the outer step.

Read `local_sgd` first, then `outer_optimizers` and `diloco`.
"""
