# Question: what does local SGD save on a slow network, and does it cost accuracy?
# See: if the workers average after every eighth step, they send 41 MB and take 10.6 s. With an all-reduce in every step
# (--set strategy='{kind: all_reduce}'), they send 324 MB and take 42.0 s. The test accuracy is 0.93 both times. If each
# worker has only two classes (--set data.partition='{kind: label_shards}'), local SGD ends at 0.89.
name: local-sgd-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: local_sgd, period: 8}
codec: {kind: identity}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
