"""Recorded names, figures and results, with the code that measures them again."""
