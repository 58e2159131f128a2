"""Checkpoints: those that ranks write and restart from in virtual time, and the files that a run resumes from."""
