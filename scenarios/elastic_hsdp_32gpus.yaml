# Question: four hosts train with HSDP, and one GPU is gone for two minutes. Should the other hosts continue without its group?
# See: continuing keeps an efficiency of 0.95. Waiting for it (strategy.on_peer_loss=wait) gives 0.80, and a restart from the
# checkpoint (strategy.on_peer_loss=fail) gives 0.60. Nothing is trained.
name: elastic-hsdp-32-gpus
seed: 1
world_size: 32
model: {kind: sized, parameters: 7000000000, dtype: bfloat16, layers: 4}    # few, large units simulate faster
data: {kind: none}
batch_size: 4
optimizer: {kind: adamw, learning_rate: 0.0003}
strategy: {kind: all_reduce, shard: {stage: 3, group: 8}, chunk: 2 MiB, on_peer_loss: drop}
compute: {kind: constant, time: 2 s}
hosts:
  ranks_per_host: 8
  loopback: {bandwidth: 450 GB/s, latency: 2 us, per_rank: true}
topology: {kind: star, bandwidth: 400 Gbit/s, latency: 5 us}
faults:
  - {kind: crash, rank: 11, at: 7 min, restart_after: 2 min}    # takes ranks 8 to 15 out
checkpoint: {every: 5 min}
trace: steps
max_time: 10 min
