"""A record as an ordinary program without values, which the simulator runs like that of any strategy.

`work` weighs its computations, `matching` pairs its calls, `plan` orders both as a device would, `nccl` and `gloo`
send the messages, and `program` joins these.
"""
