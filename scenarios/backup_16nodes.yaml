# Question: how many of 16 workers should a synchronous step not wait for, if computing times have a long tail?
# See: 7.8 s for 20 epochs with two backup workers, 18.6 s with none, 7.2 s with four; the test accuracy is about 0.95
# each time. Gradients that are not waited for are sent in vain: 371 MB instead of 335 MB, with four 418 MB.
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
