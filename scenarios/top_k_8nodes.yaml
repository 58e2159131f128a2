# Question: what is lost if each of eight machines sends only the largest 1 % of its gradient?
# See: 2.5 MB go up instead of 184 MB, and as many parameters as ever come down: 22.4 s instead of the 34.1 s of
# codec={kind: identity}, with the same test accuracy, 0.96. Without error feedback, codec={kind: top_k, ratio: 0.01},
# it ends at 0.92.
name: top-k-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: parameter_server}
codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.01, index_coding: auto}}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
