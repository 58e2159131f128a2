# Question: what do the variants of DiLoCo save on two sites with one slow worker?
# See: DiLoCo takes 46 s and sends 1.1 MB. SparseLoCo sends only 0.21 MB, and NoLoCo 0.51 MB. Asynchronous DiLoCo takes
# only 22 s, because it does not wait for the worker that is half as fast. These four all end with a test accuracy above
# 0.9.
# To compare the variants: psgdsim sweep diloco_family_8nodes
name: diloco-family-8-nodes
seed: 1
world_size: 8
model: {kind: softmax_regression}
data: {kind: digits}
batch_size: 16
optimizer: {kind: adam, learning_rate: 0.01}
strategy: {kind: diloco, period: 16, outer_momentum: 0.5}
topology:
  kind: wan
  sites: [east, west]
  hosts_per_site: 4
  bandwidth: [[null, 1 Mbit/s], [1 Mbit/s, null]]
  latency: [[null, 20 ms], [20 ms, null]]
  local_bandwidth: 1 Gbit/s
  local_latency: 50 us
hosts: {servers: beside, kinds: [{count: 7, speed: 1.0}, {count: 1, speed: 0.5}]}
compute: {kind: constant, time: 50 ms}
max_steps: 384
evaluate: {every: 32 steps}
sweep:
  settings:
    - {name: DiLoCo, strategy: {kind: diloco, period: 16, outer_momentum: 0.5}}
    - name: a worker per site
      strategy: {kind: diloco, period: 16, outer_momentum: 0.5, replicas: 4, algorithm: hierarchical, group_size: 4}
    - {name: SparseLoCo, strategy: {kind: sparse_loco, period: 16}}
    - name: SPARTA
      strategy: {kind: sparta, density: 0.02, period: null, outer_momentum: 0.9, algorithm: leaders, group_size: 4}
    - {name: DES-LOC, strategy: {kind: des_loc, period: 16}, optimizer.eps: 0.0001}
    - {name: NoLoCo, strategy: {kind: no_loco, period: 16}}
    - {name: asynchronous, strategy: {kind: async_diloco, period: 16, outer_momentum: 0.5}}
    - {name: decoupled, strategy: {kind: decoupled_diloco, period: 16, outer_momentum: 0.9, fragments: 2, quorum: 4}}
    - {name: HALoS, strategy: {kind: halos, period: 8, accumulation: 8}}
