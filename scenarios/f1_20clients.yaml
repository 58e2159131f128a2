# Question: if each client has its own mix of classes, does one shared model serve all of them equally well?
# See: after 32 rounds, the average client has an F1 score of 0.94, but the worst tenth of the clients 0.83.
# `psgdsim plot RUN --kind workers --y f1` draws each client's score over time.
name: f1-20-clients
seed: 1
world_size: 20
model: {kind: mlp, hidden: [64], activation: relu}
data: {kind: digits, partition: {kind: dirichlet, alpha: 1.0}}
batch_size: 10
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: fedavg, client_fraction: 0.25, local_epochs: 2}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 20 ms}
compute: {kind: shifted_exponential, shift: 5 ms, mean: 5 ms, rows: 10}
max_steps: 32
evaluate:
  every: 2 steps
  at_start: true
  per_worker: true
  metrics: [{kind: f1, average: weighted}, auc, {kind: top_k_accuracy, k: 3}]
execution: exact
