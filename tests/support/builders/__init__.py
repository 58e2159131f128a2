"""Builders of test inputs: scenarios, run folders, script records and data files."""
