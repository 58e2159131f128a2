# Question: what does it save around a ring to send gradients as products of thin matrices?
# See: 22 MB instead of the 324 MB of codec={kind: identity}, and 9.0 s instead of 11.4 s for 20 epochs, with the same
# test accuracy, 0.96; the two rounds of a step have twice the latencies. Without error_feedback,
# codec={kind: power_sgd, rank: 2}, the accuracy is lower.
name: power-sgd-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: all_reduce, algorithm: ring}
codec: {kind: error_feedback, codec: {kind: power_sgd, rank: 2}}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
