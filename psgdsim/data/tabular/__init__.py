"""Tables as data sets; `psgdsim.base.tables` parses the file formats.

`reading` chooses the target column and passes the parsed cells to `store`, which encodes the cells as one memory-mapped
matrix. `table` splits and scales the rows into a `Dataset`, and `missing` reports missing and infinite cells.

Read `table` first.
"""
