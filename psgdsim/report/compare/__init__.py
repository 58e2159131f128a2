"""Comparisons of runs: which setting is better, and whether the difference is significant.

`groups` loads run folders and groups the runs by the settings that `differences` finds. `ranking` orders the
groups, `table` builds rows with the intervals of `statistics`, and `formats` prints the rows.
Read `table` first.
"""
