name: old
world_size: 2
model: {kind: quadratic, dim: 4}
data: {kind: none}
batch_size: 2
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: parameter_server, sync: async}
timed_as: {parameters: 10000000}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 10 ms}
network: {tcp: {mtu: 9000}}
changes:
- {kind: loss, probability: 0.001, links: "*.up"}
- {kind: loss, probability: 0.00001, links: "*.down", segment: 1460 B}
trace: steps
checkpoint: {every: 2 steps}
max_steps: 2
