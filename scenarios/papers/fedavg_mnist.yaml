# Question: how many rounds does FedAvg need for a test accuracy of 97 % on MNIST?
# Source: McMahan et al., AISTATS 2017, arXiv 1602.05629, table 1: the model "2NN", with a tenth of the clients in each
# round and batches of 10. Results: docs/evidence/learning.md.
name: fedavg-mnist
seed: 1
world_size: 100
model: {kind: mlp, hidden: [200, 200], activation: relu}
data: {kind: mnist, partition: {kind: iid}}
batch_size: 10
optimizer: {kind: sgd, learning_rate: 0.1}   # not from the source
strategy: {kind: fedavg, client_fraction: 0.1, local_epochs: 1}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 1 ms}   # the source gives no times; results do not depend on it
max_steps: 2000
target_accuracy: 0.97
evaluate: {every: 1 step, max_rows: 10000}
sweep:
  seeds: 3
  settings:
    - {name: iid, data.partition: {kind: iid}}
    - {name: non-iid, data.partition: {kind: label_shards, shards_per_block: 2}}
