# Question: which method is fastest in a cluster, in an office, and between homes?
# See: in a cluster, an uncompressed ring all-reduce is the first to reach a test accuracy of 0.9, in 0.34 s. Between
# homes it takes 11.3 s. There, top-k with a hundredth of the values takes 1.4 s, and local SGD that averages after
# every eighth step takes 1.9 s.
# To run each method on each network: psgdsim sweep networks_8nodes_sweep
name: networks-8-nodes-sweep
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: ring}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
compute: {kind: constant, time: 5 ms, rows: 16}
max_steps: 1000
target_accuracy: 0.9
sweep:
  settings:   # every method runs on every network
    method:
      - {name: ring}
      - {name: top-k, strategy.algorithm: broadcast, codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.01}}}
      - {name: local-sgd, strategy: {kind: local_sgd, period: 8}}
    place:
      - {name: cluster, topology.bandwidth: 10 Gbit/s, topology.latency: 10 us}
      - {name: office, topology.bandwidth: 1 Gbit/s, topology.latency: 50 us}
      - {name: homes, topology.bandwidth: 50 Mbit/s, topology.latency: 10 ms}
