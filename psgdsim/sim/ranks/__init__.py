"""Simulated ranks: the operations that programs await, per rank or vectorized for all workers."""
