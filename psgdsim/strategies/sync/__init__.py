"""Synchronous SGD: all ranks apply the same update in every step.

Begin with `all_reduce`.
"""
