"""The global random generators of Python, numpy and PyTorch, which the user's code may draw from.

`global_rng` seeds the generators around a call, and `factory_rng` around a factory that may import a library late.
`generators` reads the generator states. psgdsim's own random numbers come from `base.rng`. Read `global_rng` first.
"""
