# Question: does approximate gradient coding save time, and does it cost accuracy?
# See: the stochastic code computes each batch on two workers, and its gradient is exact only in expectation. 5 epochs
# take 1.80 s, and reach a test accuracy of 0.93. An exact code needs three workers per batch, and takes 2.35 s
# (--set strategy.code=cyclic_repetition --set strategy.copies=null). A plain parameter_server takes 3.72 s. Simply
# ignoring late workers (--set strategy.copies=1) takes 1.25 s, and does no harm here, although the workers have
# different mixes of classes. These three reach 0.94, but one seed is too few to tell that from 0.93.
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
