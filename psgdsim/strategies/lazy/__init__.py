"""Lazily aggregated gradients: a worker skips sending a gradient that has changed little.

Begin with `lag`.
"""
