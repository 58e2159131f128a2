# Question: how much does one slow worker hold back asynchronous gossip (AD-PSGD)?
# See: hardly at all. One worker is four times slower here, yet the others make 150 steps in 3 s, as they do without it
# (--set compute.delay='0 s'). The test accuracy of the workers' mean model is 0.94 either way. Methods that wait
# lose: synchronous gossip (d_psgd) makes 42 steps and reaches 0.92, and a ring all-reduce makes 36 steps and reaches
# 0.89.
name: ad-psgd-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: ad_psgd, graph: ring}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: fixed_slow_set, time: 20 ms, delay: 60 ms, ranks: [7], rows: 16}
max_time: 3 s
max_steps: 1000000
evaluate: {every: 1 epoch}
