"""Readers for users' tables, as saved by spreadsheets, pandas and R.

A data set of any size enters through `reading`. `formats` detects the file's format, and that format's reader
(`delimited`, `json_tables`, `arrow`, `arrays`, `libsvm` or `workbooks`) yields a `cells.TableChunk` at a time.
`row_blocks` cuts a CSV file into blocks, `csv_parser` splits them with pyarrow, and `body` keeps the rows of data.
A small table with known columns enters through `schema` or `keyed`, which yield parsed rows. Both paths find the
separator and the header of a delimited text with `dialect`.

Read `reading` first for data sets, or `schema` for small tables.
"""
