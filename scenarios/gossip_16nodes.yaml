# Question: what does it save to average with two neighbours instead of all ranks, where messages take long?
# See: 2.9 s for 20 epochs and a test accuracy of 0.90 (first rank); all_reduce around a ring takes 20.4 s, and has 0.94.
# sgp takes 4.5 s, for half the bytes, and has 0.94; with tau=1 it is quicker, because no rank waits for the network.
name: gossip-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: d_psgd, graph: ring}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 5 ms}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
