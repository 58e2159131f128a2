"""The `psgdsim` command: argument parsing, output and exit codes. Lower layers do the work.

Each command passes its options to a lower layer, and prints the result through `output`.
Read `app` first, which registers all commands, and turns errors into exit codes.
"""

from psgdsim.cli.app import main as main
