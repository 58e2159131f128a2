# Question: what do a slow link, a slow worker and a partition cost a ring all-reduce?
# See: each of the three lasts for 250 ms, and makes all workers wait. The run takes 1.53 s without them, 1.72 s with
# the slow link alone (--set faults='[]'), and 2.12 s with all three. The partition (`cut`) heals before the heartbeat
# timeout, so no worker is lost, and the final parameters are the same as without faults.
name: faults-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce, algorithm: ring}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: constant, time: 20 ms, rows: 16}
changes:
  - kind: bandwidth_trace
    rows: [[200 ms, host1.*, 10 Mbit/s], [450 ms, host1.*, 100 Mbit/s]]
faults:
  - {kind: slow, rank: 4, at: 700 ms, for: 250 ms, factor: 4}
  - {kind: cut, ranks: [6, 7], at: 1200 ms, for: 250 ms}
max_steps: 40
evaluate: {every: null}
