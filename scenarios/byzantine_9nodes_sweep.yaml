# Question: what is left of training if two of nine workers send their gradients times -5?
# See: nothing with the mean, this one: a test accuracy below 0.2. With the median it is above 0.85, close to a run
# without faults.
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
  settings:   # beside each: the test accuracy
    - {faults: []}                                                                              # 0.922
    - {strategy.aggregation: {kind: median}}                                                    # 0.908
    - {strategy.aggregation: {kind: trimmed_mean, faulty: 2}}                                   # 0.914
    - {strategy.aggregation: {kind: krum, faulty: 2, selected: 7}}                              # 0.922
