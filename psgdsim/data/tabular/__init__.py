"""Tables as data sets; `psgdsim.base.tables` parses the file formats.

`reading` chooses the target column and passes the parsed cells to `store`, which encodes the cells as one memory-mapped
matrix, and `repairs` mends it. `samples` splits the rows. `encoding` finds the table's `summary`, with the `moments` of
its columns, and makes a `Dataset` that fits a summary. `review` and `missing` report guesses and missing cells.

Read `table` first.
"""
