"""Coded computing: redundant data saves communication, or tolerates stragglers.

Begin with `shuffle` or `gradient_coding`.
"""
