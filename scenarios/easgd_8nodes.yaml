# Question: how much does one slow worker hold back elastic averaging (EASGD)?
# See: one worker is four times slower here, and 10 epochs take 2.66 s instead of 2.33 s. Synchronous EASGD
# (--set strategy.sync=bsp) waits for that worker, and takes 8.81 s. The central model, which is the one evaluated, lags
# behind the workers: its test accuracy is 0.87, or 0.89 if synchronous. Workers contact the server only in every tenth
# step, so they send a tenth of the messages of parameter_server.
name: easgd-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: easgd, period: 10, beta: 0.9, sync: async}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: fixed_slow_set, time: 20 ms, delay: 60 ms, ranks: [7], rows: 16}
epochs: 10
evaluate: {every: 1 epoch}
