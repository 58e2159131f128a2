# Question: how much of an all-reduce does computation hide, on 8 machines joined by 1 Gbit/s?
# See: without buckets (bucket_size: null) a step takes 57 ms, of which 30 are arithmetic; with these buckets 46; with
# 1 MiB, which two layers fill, 51; with strategy='{kind: all_reduce, double_buffer: true}' 30, but gradients are one
# step late.
name: overlap-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [384, 384, 384, 384], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, bucket_size: 512 KiB}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
compute: {kind: constant, time: 30 ms, rows: 16}
epochs: 10
evaluate: {every: 1 epoch}
