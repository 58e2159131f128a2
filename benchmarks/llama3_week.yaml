# What do failures cost 16,384 GPUs in a week: restarting from checkpoints, or elastic HSDP?
# Llama 3's report (arXiv 2407.21783) counts 419 unexpected interruptions in 54 days, so each GPU
# fails once in 2,112 days. Only that rate is the report's; the model, the cluster and the other times are assumed.
name: llama3-week-16384gpus
world_size: 16384
model: {kind: sized, parameters: 70000000000, dtype: bfloat16, layers: 24}
data: {kind: none}
batch_size: 1
optimizer: {kind: adamw, learning_rate: 0.0001}
strategy: {kind: all_reduce, shard: {stage: 3, group: 128}, channels: 2, chunk: 1 MiB}
compute: {kind: constant, time: 9 s}
hosts:
  ranks_per_host: 8
  loopback: {bandwidth: 450 GB/s, latency: 2 us, per_rank: true}
topology: {kind: star, bandwidth: 3200 Gbit/s, latency: 5 us}
faults:
  - {kind: crash, mtbf: 2112 d, restart_after: 5 min}
checkpoint: {every: 15 min, write_rate: 250 MB/s, read_rate: 250 MB/s}
real: {startup_time: 5 min, join_timeout: 1 d}
max_time: 7 d
