"""Plots of runs and sweeps, drawn with matplotlib.

Begin with `curves`; `dispatch` chooses a plot by its name.
"""
