# Question: 12 of 16 machines are ten times slower: does it pay to drop their old gradients, as Ringmaster ASGD does?
# See: after 2 s the test loss is 0.25; with strategy={kind: asgd}, which applies them, it is above 1; with ssgd, which
# waits, 1.7. But asgd at half the learning rate has 0.25, too: here dropping allows a higher rate, and saves no time.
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
