# Question: does a slow momentum on top of the averages of local SGD learn more from the same bytes and time?
# See: a test accuracy of 0.96 after 20 epochs, where local_sgd has 0.93, both with 41 MB in 10.4 s; diloco with the
# same period has 0.96, too: both take a longer step for the same gradients.
name: slow-mo-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: slow_mo, period: 8, slow_momentum: 0.7}
codec: {kind: identity}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
