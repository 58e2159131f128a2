# Question: should a server wait for one gradient, for a few, or for all 16?
# See: if it waits for the first k = 4, then 20 epochs take 5.5 s and reach a test accuracy of 0.96. Gradients are 3.0
# updates old on average, which is 16 / k - 1. Waiting for all (--set strategy.k=16) takes 11.6 s, as a synchronous
# server does. It reaches only 0.93, because 20 epochs then have fewer updates. Waiting for one (--set strategy.k=1)
# takes 4.8 s, but gradients are then 14.9 updates old, which is too stale for a learning rate of 0.1.
name: servers-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: parameter_server, sync: k_async, k: 4}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 20 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
