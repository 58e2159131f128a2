"""Runs of scenarios with a `script`: record the script, time the record, and write the usual run folder.

`workload` starts the ranks on the machines chosen by `placement`, and gets the record from `psgdsim.scripts`. `clock`
simulates the record; in real mode, `measured` takes the recorded times. `outcome` then adds the losses and the logged
metrics. Read `workload` first.
"""
