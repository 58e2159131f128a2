"""Federated learning: a server selects clients, which train on their own data.

In each round, the program in `server` chooses clients (`selection`) and sends them the model. Each `client_program`
runs its `local_steps` and replies with the encoded change. The server combines the changes, with clipping and noise
under `privacy`, and applies the result (`fedopt`). `fedbuff` has the asynchronous server.

Read `fedavg` first, then `server` and `client_program`.
"""
