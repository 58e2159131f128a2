"""The `psgdsim` command: it parses arguments, prints results and sets exit codes; lower layers do the work.

Each command passes its options to a lower layer, and prints the result through `output`.
Read `app` first: it registers all commands, and turns errors into exit codes.
"""

from psgdsim.cli.app import main as main
