# Question: how fast a link do two sites need to train 7 billion parameters?
# See: each site has 32 H100 GPUs. With HSDP and 100 Gbit/s between the sites, a step takes 2.2 s, most of it
# computation. With 1 Gbit/s it takes 113 s. The model `sized` has only a size, so nothing is trained.
# To compare HSDP with DiLoCo that is sharded within each site: psgdsim sweep sharded_7b_64gpus_sweep
name: sharded-7b-64-gpus
seed: 1
world_size: 64
model: {kind: sized, parameters: 7000000000, dtype: bfloat16, layers: 32, width: 4096}
data: {kind: none}
batch_size: 4                                     # sequences per GPU
optimizer: {kind: adamw, learning_rate: 0.0003}
strategy: {kind: all_reduce, shard: {stage: 3, group: 32}, channels: 2, chunk: 1 MiB}
compute: {kind: flops, device: h100, tokens: 16384, context: 4096}
hosts:
  ranks_per_host: 8
  loopback: {bandwidth: 450 GB/s}
topology: {kind: dumbbell, bandwidth: 1600 Gbit/s, latency: 2 us, bottleneck_bandwidth: 100 Gbit/s, bottleneck_latency: 10 ms}
network: {tcp: unlimited}   # RDMA, also between the sites
trace: steps
max_steps: 1
sweep:
  grid:
    topology.bottleneck_bandwidth: [0.1 Gbit/s, 1 Gbit/s, 10 Gbit/s, 100 Gbit/s, 1000 Gbit/s]
  settings:
    - {name: HSDP}
    - name: DiLoCo
      strategy: {kind: diloco, period: 100, shard: {stage: 3, group: 32}, channels: 2, chunk: 1 MiB}
      max_steps: 100
    - name: DiLoCo with 8 bits
      strategy: {kind: diloco, period: 100, shard: {stage: 3, group: 32}, channels: 2, chunk: 1 MiB, algorithm: direct}
      codec: {kind: block_quantize, bits: 8}
      max_steps: 100
