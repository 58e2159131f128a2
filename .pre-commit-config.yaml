# The hooks use the tools of the active environment, which `make install` gives the versions that the gate has.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        entry: ruff check --fix --force-exclude
        language: system
        types_or: [python, jupyter]
      - id: ruff-format
        name: ruff format
        entry: ruff format --force-exclude
        language: system
        types_or: [python, jupyter]
      - id: import-layers
        name: import layers
        entry: lint-imports
        language: system
        files: ^(psgdsim/.*\.py|pyproject\.toml)$
        pass_filenames: false
