"""The arrivals-first engine for asynchronous parameter servers: a clock, and batched values that follow it.

`run` gives the same result as the programs of `parameter_server` with sync `async`, but faster. `arrivals` is the
clock, and fills the ranks' logs. `gradients` computes the gradients in order of arrival. Read `run` first.
"""
