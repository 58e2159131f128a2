# Question: into how many shards must a parameter server be cut until its link is no longer what a step waits for?
# See: a step takes 47.2 ms with one server, of which 20 ms are computing; 27.1 ms with four and 22.1 ms with 16. More
# gain nothing: each worker's own link is as busy as a server's. With hosts.servers=beside, 16 shards take 22.0 ms and
# no further machine; a ring (strategy={kind: all_reduce, algorithm: ring}) sends as much, but waits more often:
# 27.6 ms.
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
