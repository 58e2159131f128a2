"""Tables that users supply, as spreadsheets, pandas and R save them.

Begin with `schema` for small tables with known columns, and `reading` for data sets of any size and format.
"""
