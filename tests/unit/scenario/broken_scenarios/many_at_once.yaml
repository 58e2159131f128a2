name: broken
world_size: four
model: {kind: softmax_regression}
data: {kind: digts}
batch_size: 8
optimizer: {kind: sgd, learning_rate: -0.1}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 1 GBPS, latency: 50 us}
epohcs: 1
