"""PyTorch's map-style data sets."""
