# Question: how much of an all-reduce can be hidden behind the computation?
# See: a step computes for 30 ms, and takes 58 ms in all without overlap (--set strategy.bucket_size=null). With buckets
# of 512 KiB, which are sent during the backward pass, it takes 47 ms. With buckets of 1 MiB, which hold two layers
# each, it takes 52 ms. Double buffering (--set strategy='{kind: all_reduce, double_buffer: true}') hides the whole
# all-reduce, and a step takes 30 ms, but each gradient is then applied one step late.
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
