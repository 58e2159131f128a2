# Question: what do eight local steps between two averages save at 10 Mbit/s, and what do they cost in accuracy?
# See: 41 MB instead of the 324 MB of strategy={kind: all_reduce} in 10.4 s instead of 40.5, with the same accuracy,
# 0.93. If each machine has two classes only (data.partition={kind: label_shards}), it ends at 0.89.
name: local-sgd-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: local_sgd, period: 8}
codec: {kind: identity}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
