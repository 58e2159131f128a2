# Question: what does one machine, four times slower, cost a parameter server that never waits?
# See: 1.93 s for 5 epochs instead of 1.86 s; with strategy.sync=bsp, which waits for all, 4.84 s instead of 1.86 s. A
# gradient is 6.9 updates old on average, 21 at most; each is applied whole, so it takes a smaller learning rate than
# bsp.
name: async-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: parameter_server, sync: async}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: fixed_slow_set, time: 20 ms, delay: 60 ms, ranks: [7], rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
execution: exact
