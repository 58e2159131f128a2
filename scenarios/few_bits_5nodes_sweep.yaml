# Question: which method with built-in compression needs the fewest bytes?
# See: Signum with a majority vote, the last setting below, reaches a test accuracy of 0.95 with 1.39 MB. An
# uncompressed all-reduce needs 160 steps and 98.9 MB. Most of the bytes of 1-bit Adam are sent during its warm-up. The
# learning rates are not tuned.
# To compare the methods: psgdsim sweep few_bits_5nodes_sweep
name: few-bits-5-nodes-sweep
seed: 1
world_size: 5
model: {kind: mlp, hidden: [256], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 32
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: all_reduce, algorithm: ring}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 200 us}
compute: {kind: constant, time: 5 ms, rows: 32}
max_steps: 1000
target_accuracy: 0.95
sweep:
  settings:   # each comment gives the steps and the total traffic
    - {strategy: {kind: choco_sgd}, codec: {kind: scaled_sign}, execution: exact}               # 140 steps, 3.7 MB
    - {strategy: {kind: bidirectional}, codec: {kind: ef21, codec: {kind: scaled_sign}}}        # 170 steps, 4.49 MB
    - {strategy: {kind: marina, probability: 0.05}, codec: {kind: qsgd, levels: 1}}             # 160 steps, 24 MB
    - {strategy: {kind: one_bit_adam, warmup_steps: 10}, optimizer.learning_rate: 0.001}        # 42 steps, 6.91 MB
    - strategy: {kind: bidirectional, downlink: {kind: sign}, aggregation: {kind: median}}      # 55 steps, 1.39 MB
      codec: {kind: worker_momentum, codec: {kind: sign}}
      optimizer.learning_rate: 0.002
