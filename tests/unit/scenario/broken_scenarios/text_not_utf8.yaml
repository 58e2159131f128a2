name: brÅken
world_size: 4
model: {kind: softmax_regression}
data: {kind: digits}
batch_size: 8
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
epochs: 1
