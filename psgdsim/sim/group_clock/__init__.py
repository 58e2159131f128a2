"""The group clock: a run without values in which one program stands for all workers, whose clocks are arrays.

`run` has the loop, in which the first worker's program runs on `node`. The node passes each kernel and collective to
`workers`, which advances all clocks; `costs` times each collective for all groups at once. After each step, `steps`
applies faults and records the results in `counters`. Read `run` first, then `workers`.
"""
