# Question: which all-reduce is fastest for which size of gradient, on 16 machines joined by 10 Gbit/s and 50 us?
# See: a step takes 1 ms of arithmetic and 0.53 ms of recursive_doubling, 0.56 of halving_doubling, 1.07 of tree, 1.66
# of ring; with a larger model (model.hidden=[512, 512]) 2.2 of halving_doubling, 3.3 of ring, 4.1 of the first.
name: all-reduce-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: recursive_doubling}
codec: {kind: identity}
topology: {kind: star, bandwidth: 10 Gbit/s, latency: 50 us}
compute: {kind: constant, time: 1 ms, rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
execution: exact
