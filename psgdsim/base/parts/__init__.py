"""The machinery behind the parts that a scenario names, such as codecs and strategies.

A decorated factory enters a `registry`, and the factory's signature becomes the part's keys, with types from
`settings`. `aliases` maps the names of other libraries to these keys. Read `registry` first.
"""
