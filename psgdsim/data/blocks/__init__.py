"""Blocks of training samples: contents, assignment to ranks, and sample order.

`partition` and `quantity` split the sample ids into blocks, and `assignment` maps the blocks to ranks. `order` turns
a step and a block into the ids of a batch; `stream_order` does so for streams, which have no numbered samples.

Read `order` first.
"""
