"""The catalogue of methods: names, presets, colours, libraries, and settings for plans and estimates.

Read `methods` first, which has one entry per method; `entry` explains the fields. The entries are plain data, which the
scenario reader, `planning` and `report` look up.
"""
