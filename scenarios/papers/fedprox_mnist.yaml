# Question: do FedProx's partial work and proximal term help if many clients straggle?
# Source: Flower's baseline `fedprox`, after Li et al., MLSys 2020, arXiv 1812.06127.
# Results: docs/evidence/learning.md.
name: fedprox-mnist
seed: 1
world_size: 1000
model: {kind: mlp, hidden: [], initialization: pytorch}   # a softmax regression
data:
  kind: mnist
  subset: 54000   # the baseline's clients train on nine tenths of their samples
  standardize: true
  partition: {kind: power_law, classes_per_block: 2, sigma: 2, min_samples: 5}
batch_size: 10
optimizer: {kind: sgd, learning_rate: 0.03, weight_decay: 0.001}
strategy: {kind: fedavg, client_fraction: 0.01, local_epochs: 10}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 1 ms}   # the source gives no times; results do not depend on it
max_steps: 100
evaluate: {every: 1 step, max_rows: 10000}
sweep:
  seeds: 3
  settings:
    method:
      - {name: fedavg, strategy.drop_stragglers: true}
      - {name: mu-0, strategy.proximal: 0}
      - {name: mu-2, strategy.proximal: 2}
    stragglers:
      - {name: none, strategy.stragglers: 0}
      - {name: half, strategy.stragglers: 0.5}
      - {name: most, strategy.stragglers: 0.9}
