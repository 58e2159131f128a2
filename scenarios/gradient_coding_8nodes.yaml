# Question: what does it save not to wait for the slowest of eight workers, at the price of computing every block twice?
# See: 2.07 s for 5 epochs instead of 2.57 s with parameter_server, where one computation in twenty is delayed by 80 ms;
# the parameters are the same but for rounding. With strategy.stragglers=2 it takes 2.39 s: the added arithmetic costs
# more than the waiting that it saves.
name: gradient-coding-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.4}
strategy: {kind: gradient_coding, code: cyclic_repetition, stragglers: 1}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: bernoulli_slowdown, time: 10 ms, delay: 80 ms, probability: 0.05, rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
execution: exact
