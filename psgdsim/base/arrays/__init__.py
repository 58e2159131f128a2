"""Pytrees of arrays, in which parameters, gradients and payloads travel between the layers.

`trees` names, flattens and sums leaves, `tensors` converts PyTorch's tensors, and `layout` views a leaf as a matrix.
`per_rank` holds one value per rank for the vectorized engine, and `spans` computes with spans of time.
Read `trees` first.
"""
