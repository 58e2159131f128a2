"""Models that PyTorch computes behind jax callbacks; strategies, codecs and optimizers stay in jax.

`network` is the PyTorch side and `bridge` the jax side. PyTorch is imported only when such a model is built for its
data.
"""
