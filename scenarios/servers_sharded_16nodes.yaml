# Question: how many shards does a parameter server need to stop being the bottleneck?
# See: a step computes for 20 ms. It takes 48.6 ms in all with one server, 27.5 ms with four, and 22.2 ms with 16
# (--set strategy.servers=16). More servers gain nothing, because a worker's link is then as busy as a server's. If the
# 16 servers run on the workers' machines (--set hosts.servers=beside), a step takes 22.1 ms without any extra machine.
# A ring all-reduce sends as many bytes, but waits for more latencies, and takes 27.7 ms.
name: servers-sharded-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: momentum, learning_rate: 0.05, momentum: 0.9}
strategy: {kind: parameter_server, servers: 4}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
hosts: {servers: own}
compute: {kind: constant, time: 20 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
