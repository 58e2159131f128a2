# Question: how many rounds does it save if clients train for five epochs of their own between two averages?
# See: 4 rounds, 4.2 MB and 4.9 s to a test accuracy of 0.9, instead of 74 rounds, 78 MB and 66 s with FedSGD, one step
# on all of a client's rows (strategy.full_batch=true, strategy.local_epochs=1). With two classes per client
# (data.partition={kind: label_shards}) both take more rounds.
name: fedavg-20-clients
seed: 1
world_size: 20
model: {kind: mlp, hidden: [128, 128], activation: relu}
data: {kind: digits, partition: {kind: quantity_skew, alpha: 1.0}}
batch_size: 10
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: fedavg, client_fraction: 0.25, local_epochs: 5}
codec: {kind: identity}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 20 ms}
compute: {kind: shifted_exponential, shift: 5 ms, mean: 5 ms, rows: 10}
max_steps: 500
target_accuracy: 0.9
evaluate: {every: 1 step}
execution: exact
