# Question: which of eight learning rates is best, if CCDC trains with all at once?
# See: after 5 epochs, the learning rate 0.5 leads with a test accuracy of 0.95. With 0.001 the model has hardly
# learned, and with 1.0 it diverges. summary.json has the results of each model. With a redundancy of 6, coded SGD
# (CCDC) trains one model for each subset of 7 workers, which makes 8 models. Its load, the bytes multicast per byte
# that the workers need, is exactly 7/24. docs/gradient_coding.md explains the method.
name: ccdc-8-nodes-sweep
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy:
  kind: coded_shuffle
  code: ccdc
  redundancy: 6
  learning_rates: [0.001, 0.003, 0.01, 0.03, 0.1, 0.2, 0.5, 1.0]
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
execution: exact
