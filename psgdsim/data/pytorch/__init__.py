"""PyTorch's data sets and streams.

`from_torch` takes one of two paths. `samples` numbers the samples of map-style data sets, which are then collated
into batches, or converted to arrays by `pairs`. `streamed` wraps each stream in a feed (`feeds`), which `cursors`
reads at any position. Either way, the resulting `Dataset` has a reader that turns sample ids into a batch.

Read `datasets` first.
"""
