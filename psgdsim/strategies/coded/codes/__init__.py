"""Linear codes for the sum of gradients, in plain numpy: each worker's coefficients, and the decoding weights.

`registry` turns the scenario's `code` into a `GradientCode` from `cyclic`, `fractional`, `approximate` or `matrix`.
A worker encodes with the code's `row`, and the receiver decodes with the `weights` of the workers that have replied.

Read `base` first, then `registry`.
"""
