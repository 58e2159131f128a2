# Question: what do low-rank gradients (PowerSGD) save in a ring all-reduce?
# See: 20 epochs send 22 MB and take 9.1 s. Without compression (--set codec='{kind: identity}'), they send 324 MB and
# take 11.5 s. The test accuracy is 0.96 both times. PowerSGD needs two all-reduces per step, so it pays the ring's
# latency twice. Without error feedback (--set codec.error_feedback=false), the accuracy is lower.
name: power-sgd-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: all_reduce, algorithm: ring}
codec: {kind: power_sgd, rank: 2}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
