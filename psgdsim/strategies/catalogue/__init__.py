"""The catalogue of methods: their names, presets, colours and libraries, and their settings in plans and estimates.

Begin with `methods`, which has one entry per method; `entry` explains the fields. The entries are plain data, which the
scenario reader, `planning` and `report` look up.
"""
