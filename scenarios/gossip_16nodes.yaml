# Question: how much time does gossip with two neighbours save if the latency is high?
# See: 20 epochs take 3.3 s, and the mean model reaches a test accuracy of 0.94. A ring all-reduce takes 23.0 s for
# the same 0.94. Stochastic gradient push (--set strategy='{kind: sgp}') takes 5.1 s, sends half the bytes, and also
# reaches 0.94. With its parameter `tau: 1` it is faster still, because the workers then compute while they send.
name: gossip-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: d_psgd, graph: ring}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 5 ms}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
