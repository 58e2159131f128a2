"""Tables as data sets; `psgdsim.base.tables` parses their formats.

`reading` chooses the target column and passes the parsed cells to `store`, which encodes them as one memory-mapped
matrix. `table` splits and scales the rows into a `Dataset`, and `missing` reports missing and infinite cells.

Read `table` first.
"""
