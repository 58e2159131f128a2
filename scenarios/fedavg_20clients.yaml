# Question: how many rounds does FedAvg save with five local epochs per round?
# See: FedAvg reaches a test accuracy of 0.9 in 4 rounds, with 4.2 MB and in 4.9 s. FedSGD, where a client makes one
# step on all its samples (--set strategy.full_batch=true --set strategy.local_epochs=1), needs 74 rounds, 78 MB and
# 66 s. Both need more rounds if each client has only two classes (--set data.partition='{kind: label_shards}').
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
