"""The arrivals-first engine for asynchronous parameter servers: compute the arrival times, then the gradients.

`run` gives the same result as the programs of `parameter_server` with sync `async`, but faster. `arrivals` computes all
event times without any values. `gradients` computes the gradients in order of arrival. `network.server_links` models
the links, and `reports` builds each rank's report. Read `run` first.
"""
