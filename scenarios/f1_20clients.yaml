# Question: does one shared model serve clients with different class mixes equally well?
# See: no. After 32 rounds, the average client has an F1 score of 0.94, but the worst tenth of the clients have 0.83.
# To draw each client's score over time: psgdsim plot RUN_FOLDER --kind workers --y f1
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
