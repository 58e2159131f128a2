"""Lazily aggregated gradients: a worker skips sending a gradient that has changed little.

In each step, the program in `server` sends the model. The program in `worker` replies with the change of its gradient,
or with None if the change is small. The server adds each change to the worker's stored gradient, and steps with the
mean of all stored gradients. `laq` also quantises the changes.

Read `lag` first.
"""
