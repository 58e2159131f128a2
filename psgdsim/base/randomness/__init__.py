"""The global random generators of Python, numpy and PyTorch, which the user's code may draw from.

`global_rng` seeds them around a call, and `factory_rng` around a factory that may import its library late.
`generators` reads their states. psgdsim's own random numbers come from `base.rng`. Read `global_rng` first.
"""
