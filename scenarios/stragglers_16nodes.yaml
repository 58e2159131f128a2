# Question: which method copes best with workers that are slow now and then?
# See: a ring all-reduce takes 18.1 s for 120 steps. A parameter server with two backup workers takes 6.3 s, and
# asynchronous gossip (ad_psgd) 6.5 s. Local SGD with a period of 8 takes 14.4 s, and sends an eighth of the bytes. The
# test accuracy is 0.95 with ad_psgd, and 0.94 with the others.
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
