# Question: on 16 ranks that are slow now and then, which way to train is the best one?
# See: 18.1 s for 120 steps (an accuracy of 0.94); 7.9 s with two backup workers (0.94), 6.5 s with ad_psgd (0.93).
# local_sgd with period=8 takes 14.4 s, and an eighth of the bytes (0.94).
name: stragglers-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: all_reduce, algorithm: ring}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: markov, fast: 20 ms, slow: 200 ms, to_slow: 0.02, to_fast: 0.2, rows: 16}
max_steps: 120
evaluate: {every: 5 steps}
execution: exact
