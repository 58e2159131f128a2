"""Messages and results for people to read.

A message or a warning (`diagnostics`) goes through `log` to the listeners. `display` lays lines and
`text_tables` out for the `terminal` or a notebook. `wording` adapts advice to the command line or to Python.
Read `log` first.
"""
