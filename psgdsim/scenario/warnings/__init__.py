"""Warnings about valid scenarios that may not do what the user expects.

A check takes an `Experiment`, and after a run also the `Outcome`, and returns a line for the user or None.
Read `rules` first: that module holds the short checks and calls the longer checks in the other modules.
"""
