"""Coded computing: redundant data saves communication, or tolerates stragglers.

In `gradient_coding`, each worker combines the gradients of its blocks into one packet (`packets`) with the
coefficients of a code (`codes`), and a server decodes the gradient from the first packets. In `shuffle`, `schemes`
chooses a `placement` of the blocks and one of the `exchanges`, from which every rank gets the whole gradient.

Read `gradient_coding` first, then `shuffle`.
"""
