# Question: which all-reduce algorithm is fastest for small and for large gradients?
# See: a step computes for 1 ms. The all-reduce adds 0.55 ms with recursive_doubling, 0.56 ms with halving_doubling,
# 1.10 ms with tree and 1.67 ms with ring (such as --set strategy.algorithm=ring). A larger model changes the order
# (--set model.hidden='[512, 512]'): halving_doubling adds 2.3 ms, ring 3.4 ms and recursive_doubling 4.2 ms.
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
