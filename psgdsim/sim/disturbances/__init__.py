"""Disturbances during a simulated run: rank failures, link changes and network partitions."""
