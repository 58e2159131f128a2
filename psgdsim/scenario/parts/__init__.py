"""The parts that a scenario can name: built in, from plugins, or defined in a notebook.

`families` collects the registries and imports the plugins. `reloading` imports edited plugins again,
`local_code` hashes parts that have no file, and `limits` bounds numeric parameters. Read `families` first.
"""
