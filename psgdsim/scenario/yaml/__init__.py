"""YAML text to plain data with line numbers, and back.

Begin with `reader`.
"""
