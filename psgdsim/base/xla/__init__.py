"""Working with jax's compiler: jit on first call, the cache on disk, arrays in host memory.

Begin with `jit`.
"""
