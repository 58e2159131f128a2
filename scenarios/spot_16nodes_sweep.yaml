# Question: on spot machines, should a job restart from checkpoints or be elastic?
# See: all-reduce with restarts waits for every lost machine. Its efficiency is 0.73: it keeps that share of its
# throughput without faults. Elastic all-reduce continues without the lost machines, and reaches 0.98. Elastic DiLoCo
# reaches 0.96, but trains on the most samples, because it spends less time sending.
# To compare the three: psgdsim sweep spot_16nodes_sweep
name: spot-16-nodes
seed: 1
world_size: 16
model: {kind: sized, parameters: 124000000}
data: {kind: none}
batch_size: 32
optimizer: {kind: adamw, learning_rate: 0.001}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 25 Gbit/s, latency: 100 us}
compute: {kind: constant, time: 1 s}
faults:
  - {kind: crash, mtbf: 12 h, mttr: 20 min}     # or use a recorded trace: {kind: availability, path: us-east-2b_v100_1.json}
checkpoint: {every: 10 min, write_rate: 200 MB/s, read_rate: 200 MB/s}
real: {startup_time: 30 s, join_timeout: 1 d}
trace: "off"
max_time: 6 h
sweep:
  settings:
    - {strategy: {kind: all_reduce}}
    - {strategy: {kind: all_reduce, on_peer_loss: drop}}
    - {strategy: {kind: diloco, period: 100, on_peer_loss: drop}}
