"""Plots of runs and sweeps, drawn with matplotlib.

`dispatch` loads the runs and chooses a plot from `kinds`. Each plot gets its numbers from `report.series` or
`report.metrics` and its styles from `colours`; `files` saves the figure. Read `curves` first.
"""
