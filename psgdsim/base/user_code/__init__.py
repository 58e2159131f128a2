"""Inspect and call the user's Python code.

`sources` decides which modules are the user's. `content_hash` follows an object's `functions` and values to a hash
for the run's fingerprint, in which `own_objects` describes psgdsim's objects by their `origins`. `edits` notices
modules whose files have changed. Read `content_hash` first.
"""
