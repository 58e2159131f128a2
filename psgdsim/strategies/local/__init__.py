"""Local SGD and low-communication training: DiLoCo, its variants and its rivals.

Begin with `local_sgd`, then `outer_optimizers` and `diloco`.
"""
