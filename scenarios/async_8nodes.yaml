# Question: how much does one slow worker hold back an asynchronous parameter server?
# See: one worker is four times slower here, and 5 epochs take 1.36 s instead of 1.23 s. A synchronous server
# (--set strategy.sync=bsp) waits for that worker, and takes 4.86 s instead of 1.90 s. The price is staleness: a
# gradient is 6.9 updates old on average, and 28 at most. Gradients are applied one by one instead of being averaged, so
# the asynchronous server needs a smaller learning rate.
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
