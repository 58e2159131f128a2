"""Helpers for jax's compiler: jit on first call, the cache on disk, and arrays in host memory.

`jit` compiles a function on the first call, and `compile_cache` maintains the compiled programs on disk. `jaxprs` and
`passes` turn a traced function into counts of operations and bytes, for simulated times. `host_arrays` allocates
numpy arrays that jax reads without a copy, and takes large arrays from `buffer_pool`.

Read `jit` first.
"""
