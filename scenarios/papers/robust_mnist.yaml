# Question: which robust aggregation rules suffer if the workers' data differ?
# 5 of the 25 workers attack by copying the gradient of an honest worker.
# Source: Karimireddy, He and Jaggi, ICLR 2022, arXiv 2006.09365, experiment 2.
# This experiment has not been run, because it takes about a day; see docs/evidence/learning.md.
name: robust-mnist
seed: 1
world_size: 25
model:
  kind: cnn
  channels: [32, 64]
  kernel_size: 3
  padding: valid
  pooling: last
  hidden: [128]
  dropout: [0.25, 0.5]
  initialization: pytorch
data: {kind: mnist, standardize: true, partition: {kind: repeated, distinct: 20}}
batch_size: 32
optimizer: {kind: sgd, learning_rate: 0.01}
strategy: {kind: parameter_server}
faults: [{kind: byzantine, ranks: [20, 21, 22, 23, 24], attack: {kind: mimic}}]
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 1 ms}   # the source gives no times; results do not depend on it
max_steps: 600
evaluate: {every: 30 steps, max_rows: 10000}
sweep:
  seeds: 3
  settings:
    split:
      - {name: iid, data.partition.inner: {kind: iid}}
      - {name: non-iid, data.partition.inner: {kind: label_shards, shards_per_block: 1}}
    rule:
      - {name: mean, strategy.aggregation: null}
      - {name: krum, strategy.aggregation: {kind: krum, faulty: 5}}
      - {name: median, strategy.aggregation: {kind: median}}
      - {name: geometric-median, strategy.aggregation: {kind: geometric_median, iterations: 8, line_search: false}}
      - {name: centered-clipping, strategy.aggregation: {kind: centered_clipping, radius: 10, iterations: 3}}
