# Question: is a gradient that is right only in the mean worth the arithmetic that it saves?
# See: 2.13 s for 5 epochs and a test accuracy of 0.93, where exact gradients (strategy.code=cyclic_repetition, of three
# copies of each block; strategy.copies=null) take 2.68 s, parameter_server 3.69 s, and both have 0.94. One copy
# (strategy.copies=1), which ignores late workers, takes 1.58 s and has 0.94 as well, on blocks of unlike classes. One
# run does not tell 0.93 from 0.94.
name: stochastic-coding-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: dirichlet, alpha: 0.3}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.4}
strategy: {kind: gradient_coding, code: stochastic, stragglers: 2, copies: 2}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: bernoulli_slowdown, time: 10 ms, delay: 80 ms, probability: 0.1, rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
execution: exact
