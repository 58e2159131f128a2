"""Collectives as events of their groups, for the engines that run the program of every rank or compute values."""
