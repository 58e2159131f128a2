# Question: which method trains a small classifier fastest, and at which bandwidth?
# See: this file is an input for `psgdsim plan`, which tries the methods for you; docs/plan.md shows how. A single run
# of this file is the plan's baseline, a plain all-reduce.
name: which-method
world_size: 8
model: {kind: mlp, hidden: [256]}
data: {kind: digits}
batch_size: 16
optimizer: {kind: adam, learning_rate: 0.01}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 100 us}
compute: {kind: constant, time: 20 ms}
codec_rate: 200 MB/s                          # compression takes time, too
target: {metric: train_loss, value: 0.05}     # the 360 test images are too few to rank methods reliably
max_steps: 192
evaluate: {every: 4 steps}
