# Question: can three field stations learn to tell three species apart, although none of them has seen all three?
# Each station keeps the table of its island: the Palmer penguins (CC0) of Gorman, Williams and Fraser, PLoS ONE 9(3),
# 2014, as published by Horst, Hill and Gorman, doi:10.5281/zenodo.3960218.
name: islands
world_size: 3
model: {kind: softmax_regression}
data:
  kind: table
  path: scenarios/sites/${site}.csv
  target: species
  sites: [biscoe, dream, torgersen]
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: fedavg, client_fraction: 1.0, local_epochs: 1}
topology: {kind: star, bandwidth: 1 Mbit/s, latency: 300 ms}
compute: {kind: constant, time: 10 ms}
max_steps: 30
evaluate: {every: 5 steps, metrics: [f1]}
