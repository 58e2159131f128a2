"""Train small models on the GPUs of this machine, and compare them with the CPU (`psgdsim doctor --gpu`).

`checks` chooses the trials, `trials` runs each in a subprocess, and `checks` compares the trained parameters.
Read `checks` first.
"""
