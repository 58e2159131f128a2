"""The seconds per step of a large job with each usual method, without training anything.

`job` builds a scenario from `models` and `cluster`, and `methods` sets up each method for that scenario. `rows`
simulates a step of each method, and `result` prints the rows. Read `command` first.
"""
