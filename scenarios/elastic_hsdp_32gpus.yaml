# Question: if one GPU of an HSDP job is gone for two minutes, should the rest continue?
# See: yes. If the other three hosts continue without that GPU's host, the efficiency is 0.86: the job keeps that share
# of its throughput without faults. Waiting for the GPU (--set strategy.on_peer_loss=wait) gives 0.70, and restarting
# from the checkpoint (--set strategy.on_peer_loss=fail) gives 0.50. The model `sized` has only a size, so nothing is
# trained.
name: elastic-hsdp-32-gpus
seed: 1
world_size: 32
model: {kind: sized, parameters: 7000000000, dtype: bfloat16, layers: 4}    # fewer layers simulate faster
data: {kind: none}
batch_size: 4
optimizer: {kind: adamw, learning_rate: 0.0003}
strategy: {kind: all_reduce, shard: {stage: 3, group: 8}, chunk: 2 MiB, on_peer_loss: drop}
compute: {kind: constant, time: 2 s}
hosts:
  ranks_per_host: 8
  loopback: {bandwidth: 450 GB/s}
topology: {kind: star, bandwidth: 400 Gbit/s, latency: 5 us}
faults:
  - {kind: crash, rank: 11, at: 7 min, restart_after: 2 min}    # its whole group, workers 8 to 15, drops out
checkpoint: {every: 5 min}
trace: steps
max_time: 10 min
