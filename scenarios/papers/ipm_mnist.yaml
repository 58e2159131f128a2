# Question: does robust aggregation withstand the attack "inner product manipulation"?
# One of four workers sends -3 times the mean of the honest updates. The server clips the updates, mixes each with its
# nearest neighbours, and takes their trimmed mean.
# Source: the example "FL Simulation" in the documentation of ByzFL. Results: docs/evidence/learning.md.
name: ipm-mnist
seed: 1
world_size: 4
model: {kind: cnn, channels: [20, 50], kernel_size: 5, padding: valid, hidden: [500], initialization: pytorch}
data:
  kind: mnist
  standardize: true
  partition: {kind: repeated, distinct: 3, inner: {kind: dirichlet_per_class, alpha: 0.5}}
batch_size: 25
optimizer: {kind: sgd, learning_rate: 0.1, weight_decay: 0.0001}
codec: {kind: worker_momentum, momentum: 0.9, codec: {kind: identity}}
strategy:
  kind: parameter_server
  aggregation:
    kind: norm_clipping
    norm: 2
    then: {kind: nearest_neighbor_mixing, faulty: 1, then: {kind: trimmed_mean, faulty: 1}}
faults: [{kind: byzantine, ranks: [3], attack: {kind: ipm, epsilon: 3}}]
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 1 ms}   # the source gives no times; results do not depend on it
max_steps: 1000
evaluate: {every: 100 steps, max_rows: 10000}
sweep: {seeds: 3}
