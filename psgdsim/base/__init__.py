"""Helpers that know nothing of training: errors, units, registries, random streams, pytrees and files.

Begin with `errors` and `registry`.
"""
