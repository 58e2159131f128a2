# Question: does it pay to drop stale gradients of slow workers (Ringmaster ASGD)?
# See: here, dropping allows a higher learning rate, but saves no time. 12 of the 16 workers are ten times slower, and
# after 2 s the test loss is 0.25. Plain asynchronous SGD (--set strategy='{kind: asgd}') applies the stale gradients,
# and its loss is above 0.3. Synchronous SGD (ssgd) waits for them, and its loss is 1.7. But with half the learning
# rate, plain asynchronous SGD reaches 0.25, too.
name: ringmaster-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: parameter_server, sync: ringmaster, delay_threshold: 8}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: fixed_slow_set, time: 20 ms, delay: 180 ms, ranks: [4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15], rows: 16}
max_time: 2 s
evaluate: {every: 5 steps}
execution: exact
