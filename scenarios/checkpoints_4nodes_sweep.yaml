# Question: one of four machines fails every hour on average, and a checkpoint takes 40 s: how often should I save?
# See: every 50 steps is best, with an efficiency of 0.84, as the formulas of Young and Daly say. With 200 steps, the
# lost work brings it down to 0.67. To compare all:
# psgdsim sweep checkpoints_4nodes_sweep
name: checkpoints-4-nodes
seed: 1
world_size: 4
model: {kind: sized, parameters: 1000000000}    # 4 GB
data: {kind: none}
batch_size: 32
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 48 Gbit/s, latency: 0 s}     # 1 s for the ring
compute: {kind: constant, time: 9 s}
faults:
  - {kind: crash, mtbf: 4 h, restart_after: 0 s}
checkpoint: {every: 50 steps, write_rate: 100 MB/s, read_rate: 200 MB/s}
real: {startup_time: 30 s}
trace: "off"
max_time: 2 d
sweep:
  grid:
    checkpoint.every: [12 steps, 25 steps, 50 steps, 100 steps, 200 steps]
