"""Models that PyTorch computes behind jax callbacks; strategies, codecs and optimizers stay in jax.

`from_torch` returns a placeholder model. Once the data is known, `building` imports PyTorch and wraps the module in a
`TorchNetwork`. In training, `bridge` turns a jax call into a `HostCall` on plain buffers, which `calls` runs on the
network. `direct` and `rounds` make such calls without jax.

Read `building` first, then `network`.
"""
