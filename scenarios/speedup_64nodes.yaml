# Question: how well does each method scale from 1 to 64 machines with 1 Gbit/s?
# See: local SGD scales best, because it communicates only after every eighth step. A ring all-reduce of 64 workers
# waits for 126 latencies in each step. A parameter server scales worst, because all traffic crosses its one link.
# Compressed gradients relieve that link in one direction only.
# To compare the methods: psgdsim sweep speedup_64nodes
name: speedup-64-nodes
seed: 1
world_size: 64
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: synthetic_classification, num_samples: 4096, num_features: 784, num_classes: 10}
batch_size: 32
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce, algorithm: ring}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
compute: {kind: constant, time: 50 ms}
max_steps: 16
evaluate: {every: null}
sweep:
  grid:
    world_size: 1,2,4,8,16,32,64
  settings:
    - {name: local SGD, strategy: {kind: local_sgd, period: 8}}                    # 62 times as fast on 64 machines
    - {name: ring all-reduce, strategy: {kind: all_reduce, algorithm: ring}}       # 50 times
    - {name: server with top-k, strategy: {kind: ssgd}, codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.01}}}   # 11 times
    - {name: parameter server, strategy: {kind: ssgd}}                             # 6 times
