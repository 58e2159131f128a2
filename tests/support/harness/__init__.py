"""The environment of tests: marks, compiler flags, forked commands, isolation and a virtual clock."""
