"""Linear codes for the sum of gradients, as plain numpy: what each worker sends, and how the sum is decoded.

Begin with `base`, then `parts`.
"""
