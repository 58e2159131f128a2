"""Collectives that are simulated as a whole, with fewer messages or none."""
