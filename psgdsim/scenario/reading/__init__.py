"""The steps that `load` takes from a parsed document to a scenario.

`overrides` and `objects` change the raw data, and `spelling` replaces aliases by standard names. `diagnostics` and
`advice` turn validation errors into messages. `inputs` lists the files that a valid scenario reads.
Read `keys` first: the steps use that module to look up the keys that are valid at a path.
"""
