# Question: what does a hierarchical all-reduce save between two distant sites?
# See: if each site sums its own gradients first, 5 epochs take 3.1 s. A flat ring takes 16.6 s, because each of its
# rounds waits for the slow link between the sites. The test accuracy is 0.88 both times. Local SGD is faster still, and
# sends an eighth of the bytes.
# To compare the methods: psgdsim sweep wan_8nodes
name: wan-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: hierarchical, group_size: 4}
codec: {kind: identity}
topology:
  kind: wan
  sites: [east, west]
  hosts_per_site: 4
  bandwidth: [[null, 100 Mbit/s], [100 Mbit/s, null]]
  latency: [[null, 20 ms], [20 ms, null]]
  local_bandwidth: 1 Gbit/s
  local_latency: 50 us
compute: {kind: constant, time: 5 ms, rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
sweep:
  settings:   # each comment gives the total traffic and the time
    - {strategy: {kind: all_reduce, algorithm: ring}}                          # 81.0 MB, 16.6 s
    - {strategy: {kind: all_reduce, algorithm: leaders, group_size: 4}}        # 80.5 MB, 3.15 s
    - {strategy: {kind: all_reduce, algorithm: hierarchical, group_size: 4}}   # 80.7 MB, 3.05 s
    - {strategy: {kind: local_sgd, period: 8}}                                 # 10.3 MB, 2.35 s
