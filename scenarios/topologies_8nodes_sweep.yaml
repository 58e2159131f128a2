# Question: on which topologies is a ring all-reduce as fast as on a single switch?
# See: on those where each worker has a link of its own to the next. A step takes 7.2 ms on a full mesh and on a ring,
# as on one switch (`star`), and 5 ms of that is computation. Each further switch on the way adds latency, which a step
# pays 14 times. A bottleneck slows down every step if both directions or all workers share it. A single run of this
# file has two rooms that share 500 Mbit/s between them, and a step takes 13.3 ms.
# To compare the topologies: psgdsim sweep topologies_8nodes_sweep
name: topologies-8-nodes-sweep
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: ring}
codec: {kind: identity}
topology:
  kind: custom
  hosts: [a0, a1, a2, a3, b0, b1, b2, b3]
  switches: [a, b]
  links:
    - {src: a0, dst: a, bandwidth: 1 Gbit/s, latency: 50 us}
    - {src: a1, dst: a, bandwidth: 1 Gbit/s, latency: 50 us}
    - {src: a2, dst: a, bandwidth: 1 Gbit/s, latency: 50 us}
    - {src: a3, dst: a, bandwidth: 1 Gbit/s, latency: 50 us}
    - {src: b0, dst: b, bandwidth: 1 Gbit/s, latency: 50 us}
    - {src: b1, dst: b, bandwidth: 1 Gbit/s, latency: 50 us}
    - {src: b2, dst: b, bandwidth: 1 Gbit/s, latency: 50 us}
    - {src: b3, dst: b, bandwidth: 1 Gbit/s, latency: 50 us}
    - {src: a, dst: b, bandwidth: 500 Mbit/s, latency: 50 us, duplex: shared}
compute: {kind: constant, time: 5 ms, rows: 16}
max_steps: 20
execution: exact
sweep:
  settings:   # each comment gives the time of a step
    - {topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}}                              # 7.2 ms
    - {topology: {kind: full_mesh, bandwidth: 1 Gbit/s, latency: 50 us}}                         # 7.2 ms
    - {topology: {kind: ring, bandwidth: 1 Gbit/s, latency: 50 us}}                              # 7.2 ms
    - {topology: {kind: torus, dims: [2, 4], bandwidth: 1 Gbit/s, latency: 50 us}}               # 7.9 ms
    - {topology: {kind: tree, fan_out: 2, levels: 3, bandwidth: 1 Gbit/s, latency: 50 us}}       # 10.7 ms
    - {topology: {kind: fat_tree, k: 4, bandwidth: 1 Gbit/s, latency: 50 us}}                    # 10.7 ms
    - {topology: {kind: leaf_spine, leaves: 2, spines: 2, hosts_per_leaf: 4, bandwidth: 1 Gbit/s, latency: 50 us}}   # 9.3 ms
    - {topology: {kind: dumbbell, bandwidth: 1 Gbit/s, latency: 50 us, bottleneck_bandwidth: 100 Mbit/s}}   # 21.1 ms
    - {topology: {kind: shared_medium, bandwidth: 1 Gbit/s, latency: 50 us}}                     # 17.5 ms
