"""Which tests `make test` and `.ci/run` run, and what the gate makes of their results; see tests/README.md."""
