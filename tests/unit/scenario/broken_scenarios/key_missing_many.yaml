name: broken
world_size: 4
batch_size: 8
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
epochs: 1
