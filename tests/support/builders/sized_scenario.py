"""A scenario without values, whose steps take 20 ms and whose messages take almost no time."""

SIZED = {
    "name": "sized", "world_size": 3, "batch_size": 16, "max_steps": 4, "model": {"kind": "sized", "parameters": 12},
    "data": {"kind": "none"}, "optimizer": {"kind": "sgd", "learning_rate": 0.1}, "strategy": {"kind": "all_reduce"},
    "topology": {"kind": "star", "bandwidth": "1 Tbit/s", "latency": "0 s", "multicast": "native"},
    "compute": {"kind": "constant", "time": "20 ms", "rows": 16},
}  # fmt: skip
