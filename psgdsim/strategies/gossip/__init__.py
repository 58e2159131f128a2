"""Decentralized SGD: ranks that are neighbours in a graph average their models.

`graphs` turns the settings into each rank's neighbours and mixing weights. In each step, a rank computes a local
gradient and exchanges parameters with all neighbours (`d_psgd`), compressed differences with all neighbours (`choco`),
or parameters with one random neighbour (`ad_psgd`).

Read `d_psgd` first.
"""
