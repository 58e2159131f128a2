# Question: where gradients are so old that they do harm, does it help to make them smaller, or to correct them?
# See: with equal machines, a gradient is up to 15 updates old. At a rate of 0.05 plain sync=async has an accuracy below
# 0.5 after 10 epochs, with this compensation 0.79, and bsp 0.84. All take 2.4 s: where machines are equal, waiting
# costs nothing. Not so in async_8nodes.
name: stale-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: parameter_server, sync: async, delay_compensation: {kind: adaptive}}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: constant, time: 20 ms, rows: 16}
epochs: 10
evaluate: {every: 1 epoch}
execution: exact
