"""Comparisons of runs: which setting is better, and whether the difference is significant.

Begin with `table`.
"""
