"""A script on fake tensors, for `script.values: false`. Begin with `mode`."""
