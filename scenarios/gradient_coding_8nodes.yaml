# Question: is it faster to compute each batch twice than to wait for a straggler?
# See: yes, if one computation in twenty is delayed by 80 ms, as here. With gradient coding, 5 epochs take 1.75 s,
# against 2.61 s with a plain parameter_server. The final parameters are the same, except for rounding. Tolerating two
# stragglers (--set strategy.stragglers=2) takes 2.03 s, because the added computation costs more than the waiting that
# it saves.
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
