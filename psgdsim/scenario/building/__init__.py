"""The steps that `experiment.build` takes from a scenario to the objects of a run.

`model` loads the data and builds a matching model. `memory`, `codecs` and `batches` check the resulting task.
`timed_as`, `flops` and `compute` then determine the compute times, and `network` the network's model.
Read `model` first.
"""
