# Question: how often should I save if a job crashes hourly and saving takes 40 s?
# See: every 50 steps, as the formulas of Young and Daly predict. The efficiency is then 0.84: the job keeps that share
# of the throughput that it would have without crashes and checkpoints. If it saves every 200 steps, each crash loses
# more work, and the efficiency falls to 0.68.
# To compare the intervals: psgdsim sweep checkpoints_4nodes_sweep
name: checkpoints-4-nodes
seed: 1
world_size: 4
model: {kind: sized, parameters: 1000000000}    # 4 GB
data: {kind: none}
batch_size: 32
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 48 Gbit/s, latency: 0 s}     # an all-reduce takes 1 s
compute: {kind: constant, time: 9 s}
faults:
  - {kind: crash, mtbf: 4 h, restart_after: 0 s}    # each of the four machines fails every 4 h on average
checkpoint: {every: 50 steps, write_rate: 100 MB/s, read_rate: 200 MB/s}
real: {startup_time: 30 s}
trace: "off"
max_time: 2 d
sweep:
  grid:
    checkpoint.every: [12 steps, 25 steps, 50 steps, 100 steps, 200 steps]
