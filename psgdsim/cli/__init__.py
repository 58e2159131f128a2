"""The `psgdsim` command: it parses arguments, prints results and sets exit codes; lower layers do the work."""

from psgdsim.cli.app import main as main
