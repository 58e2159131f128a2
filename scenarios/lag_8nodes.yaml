# Question: how much of the uplink does it save if each of eight machines sends its gradient only when that has changed?
# See: 3.4 MB up instead of the 6.6 MB of strategy={kind: parameter_server}, with the same accuracy, 0.93, after as many
# steps; with strategy.trigger=server 0.95 MB up and as much down. Where all machines have the same mix of classes
# (data.partition={kind: iid}) lag sends still less.
name: lag-8-nodes
seed: 1
world_size: 8
model: {kind: softmax_regression}
data: {kind: digits, partition: {kind: label_shards}}
global_batch_size: 1437
optimizer: {kind: sgd, learning_rate: 0.4}
strategy: {kind: lag, trigger: worker}
codec: {kind: identity}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 180}
max_steps: 300
evaluate: {every: 10 steps}
execution: exact
