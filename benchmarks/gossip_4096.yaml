# Question: does gossip on a ring of 4,096 workers learn while some of them straggle?
name: gossip-4096
world_size: 4096
model: {kind: mlp, hidden: [32]}
data: {kind: synthetic_classification, num_samples: 65536, num_features: 64, num_classes: 10}
batch_size: 8
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: d_psgd}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: lognormal, median: 100 ms, sigma: 0.1}
faults: [{kind: slow, mtbf: 10 min, mttr: 2 s, factor: 3}]
max_steps: 1000
evaluate: {every: 20 steps}
