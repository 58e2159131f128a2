# Question: what does it save if workers send a gradient only when it has changed (LAG)?
# See: the workers send 3.4 MB, against 6.6 MB with a plain parameter server
# (--set strategy='{kind: parameter_server}'). Both reach a test accuracy of 0.93 in the same number of steps. If the
# server decides which workers send (--set strategy.trigger=server), only 0.95 MB travel in each direction. LAG sends
# still less if all workers have the same mix of classes (--set data.partition='{kind: iid}').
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
