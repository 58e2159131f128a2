# Question: which of five common methods is the fastest on slow and fast links?
# See: DiLoCo on the slowest links, and all-reduce or PowerSGD on the fastest. At 10 Mbit/s and with one seed, all-reduce
# reaches the target in about 10 s, and DiLoCo in 3.4 s. Each method has the best of the learning rates 0.01, 0.03 and 0.1.
# To compare the methods: psgdsim sweep five_methods --out runs/five
# To plot them: psgdsim plot runs/five --over topology.bandwidth
name: five-methods
world_size: 8
model: {kind: mlp, hidden: [256]}
data: {kind: digits}
batch_size: 16
optimizer: {kind: adam, learning_rate: 0.03}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 100 us}
compute: {kind: constant, time: 20 ms}
target: {metric: train_loss, value: 0.05}
max_steps: 300
sweep:
  seeds: 5
  grid:
    topology.bandwidth: [1 Mbit/s, 10 Mbit/s, 100 Mbit/s, 1 Gbit/s]
  settings:
    - {name: all-reduce}
    - name: top-k
      codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.05}}
      codec_rate: 200 MB/s   # compression takes time, too
    - name: PowerSGD
      codec: {kind: error_feedback, codec: {kind: power_sgd, rank: 4}}
      codec_rate: 200 MB/s
    - {name: local SGD, strategy: {kind: local_sgd, period: 8}}
    - {name: DiLoCo, strategy: {kind: diloco, period: 16}, optimizer.learning_rate: 0.01}
