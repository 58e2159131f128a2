name: old
seed: 3
world_size: 4
model:
  kind: quadratic
  dim: 4
data:
  kind: none
batch_size: 2
optimizer:
  kind: sgd
  learning_rate: 0.1
strategy:
  kind: gradient_coding
  stragglers: 1
  code: bernoulli
topology:
  kind: star
  bandwidth: null
  latency: 0 s
compute:
  kind: exponential
  mean: 10 ms
trace: steps
checkpoint:
  every: 2 steps
max_steps: 2
