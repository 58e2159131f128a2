"""Federated learning: a server selects clients, which train on their own data.

Begin with `fedavg`, then `server` and `client`.
"""
