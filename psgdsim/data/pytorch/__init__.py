"""PyTorch's data sets and streams."""
