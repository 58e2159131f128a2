# Question: how far does MARINA reduce the gradient if workers send 10 of 113 values?
# Source: Flower's baseline `dasha`, with a non-convex loss, after Gorbunov et al., ICML 2021, arXiv 2102.07845.
# Results: docs/evidence/learning.md.
name: marina-mushrooms
seed: 1
world_size: 5
model: {kind: binary_linear, loss: sigmoid_squared, weights: zeros}
data: {kind: table, path: mushrooms, standardize: false, test_share: 0}   # a file from LIBSVM's collection
global_batch_size: 8124   # all samples
optimizer: {kind: sgd, learning_rate: 1}
strategy: {kind: marina, probability: 0.0884956}   # 10 / 113
codec: {kind: random_k, k: 10, scaled: true, shared: false}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 1 ms}   # the source gives no times; results do not depend on it
max_steps: 1635   # 2 Mbit per client, as the baseline counts bits; its figure extends to 10,000 rounds
evaluate: {every: 100 steps, metrics: [gradient_norm]}
sweep:
  seeds: 3
  settings:
    - {name: step-0.25, optimizer.learning_rate: 0.25}
    - {name: step-0.5, optimizer.learning_rate: 0.5}
    - {name: step-1, optimizer.learning_rate: 1}
