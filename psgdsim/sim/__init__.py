"""The simulator: programs in virtual time, on a model of machines and links.

`run` takes an experiment, picks an engine by the conditions in `fast_paths`, and returns the outcome. In the
event-driven engine, `simulation` connects one `node` per rank to the `clock`, the `network` and the `disturbances`,
which decide when things happen, and to a backend in `values`, which computes the numbers. `group_clock` is a faster
clock for workers in lock step, and `composition` joins either clock with the values of `vectorized`. `other_rates`
repeats a run at another learning rate. Read `simulation` first; README.md has the decisions that span modules.
"""
