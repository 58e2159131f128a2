# Question: between waiting for all 16 workers and for none, what does it bring to wait for the first few?
# See: 5.0 s for 20 epochs and a test accuracy of 0.96, with gradients 3.0 updates old on average (16 / k - 1). With
# strategy.k=16 10.7 s, as with sync=bsp: each update uses more gradients, so that 20 epochs have fewer updates, and the
# accuracy is 0.93. With k=1 4.3 s, but a staleness of 14.9 is too much for a rate of 0.1.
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
