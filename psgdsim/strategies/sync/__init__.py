"""Synchronous SGD: all ranks apply the same update in every step.

The loop of `all_reduce` asks a `MeanGradient` for each step's mean gradient, applies it, and ends the step. `means`
computes and then averages, `overlap` averages during computation, and `sharded_means` divides the model as ZeRO does.
`bidirectional`, `marina` and `one_bit_adam` are compression methods with separate training loops.

Read `all_reduce` first.
"""
