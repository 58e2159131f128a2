# Question: does training survive if two of nine workers multiply their gradients by -5?
# See: not if the server averages the gradients, as it does in a single run of this file: the test accuracy stays below
# 0.2. With the median it is above 0.85, close to that of a run without attackers.
# To compare the aggregation rules: psgdsim sweep byzantine_9nodes_sweep
name: byzantine-9-nodes-sweep
seed: 1
world_size: 9
model: {kind: softmax_regression}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.5}
strategy: {kind: parameter_server}
faults: [{kind: byzantine, ranks: [2, 5], factor: -5}]
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: constant, time: 20 ms, rows: 16}
max_steps: 200
sweep:
  settings:   # each comment gives the test accuracy
    - {faults: []}                                                                              # 0.922
    - {strategy.aggregation: {kind: median}}                                                    # 0.908
    - {strategy.aggregation: {kind: trimmed_mean, faulty: 2}}                                   # 0.914
    - {strategy.aggregation: {kind: krum, faulty: 2, selected: 7}}                              # 0.922
