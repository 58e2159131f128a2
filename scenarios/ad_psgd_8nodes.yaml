# Question: what does one machine, four times slower, cost ranks that average in pairs and never wait?
# See: next to nothing: the others make 150 steps in 3 s, with it and without (compute.delay=0 s), and the test accuracy
# is 0.93 with it and 0.94 without (rank 0). d_psgd, whose ranks wait for their neighbours, makes only 42 steps with it,
# and has 0.90 then; all_reduce around a ring 36, and 0.89.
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
