"""Train small models on this machine's GPUs, and compare with CPU results (`psgdsim doctor --gpu`).

`checks` chooses the trials, `trials` runs each in a subprocess, and `checks` compares the trained parameters.
Read `checks` first.
"""
