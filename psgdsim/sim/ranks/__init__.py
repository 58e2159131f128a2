"""Simulated ranks: the operations that programs await, per rank or for all workers as one program."""
