"""Machines and processes for real runs: ssh servers, Slurm, sites and the fault table."""
