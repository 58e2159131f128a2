"""Reading and writing files: bounded reads, atomic writes, checkpoints and CSV.

Begin with `files` for reading and `atomic` for writing.
"""
