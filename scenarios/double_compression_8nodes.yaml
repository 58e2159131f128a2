# Question: eight machines send 1 % of their gradients; what is gained if the server answers in as few values?
# See: 2.5 MB come down instead of 184 MB, and 20 epochs take 7.9 s instead of the 22.4 s of strategy.downlink=null; the
# test accuracy is 0.96 both times. A downlink codec that is no contraction, such as qsgd with one level, ruins the
# model.
name: double-compression-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: parameter_server, downlink: {kind: top_k, ratio: 0.01, index_coding: auto}}
codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.01, index_coding: auto}}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
