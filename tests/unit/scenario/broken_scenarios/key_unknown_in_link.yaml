name: broken
world_size: 2
model: {kind: softmax_regression}
data: {kind: digits}
batch_size: 8
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce}
topology: {kind: custom, hosts: [a, b], links: [{src: a, dst: b, bandwith: 1 Gbit/s, latency: 50 us}]}
epochs: 1
codec: {kind: identity}
