# Question: how many backup workers pay off if compute times have a long tail?
# See: the server does not wait for the slowest two of its 16 workers, and 20 epochs take 8.1 s. They take 23.0 s
# without backup workers, and 7.3 s with four (--set strategy.backup=4). The test accuracy is about 0.95 each time. Late
# gradients are sent but not used, so the traffic grows from 375 MB to 410 MB with two backup workers, and to 462 MB
# with four.
name: backup-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: parameter_server, sync: backup, backup: 2}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: pareto, scale: 20 ms, shape: 2.0, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
