"""YAML text to plain data with line numbers, and back.

`reader` parses text into a `document.YamlDocument`, and `writer` turns plain data into text. Both follow the rules in
`scalars`. Read `reader` first.
"""
