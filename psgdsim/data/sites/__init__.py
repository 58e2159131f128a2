"""Data that stays at its sites: each worker reads only its own files.

Each site summarizes its samples (see `psgdsim.data.summaries`), and the merged summaries become the `agreement`.
`joining` numbers the samples of all sites as one `Dataset`, whichever of them a process holds, and `report` describes
that data set. Read `agreement` first.
"""
