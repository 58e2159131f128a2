"""Decentralized SGD: each rank averages its model with those of its neighbours in a graph.

Begin with `d_psgd`.
"""
