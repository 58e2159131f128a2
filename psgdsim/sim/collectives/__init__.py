"""Analytic collectives: one event per collective, for the engines that run every rank's program or compute values.

A node passes its call to `dispatcher`, which matches the members' calls and uses `routes` to check that an exact model
applies. The collective (`rings`, `all_to_all`) takes message sizes from `frames` and values from `results`. When
disturbed, the collective falls back to simulated messages. Read `analytic` first.
"""
