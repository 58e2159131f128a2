"""Models that PyTorch computes behind jax callbacks; strategies, codecs and optimizers stay in jax.

`network` and `calls` are the PyTorch side, and `bridge` is the jax side. PyTorch is imported only when such a model is
built for its data (`building`).
"""
