# Question: how busy are two data centres that train a billion parameters over 2 Gbit/s?
# See: they compute for 1.2 % of the time with an all-reduce in every step, for 54 % with DiLoCo, and for 87 % with
# Streaming DiLoCo and 4 bits per value. This is the setting of table 4 of arXiv 2501.18512; docs/evidence/methods.md
# compares the paper's numbers with psgdsim's. The model `sized` has only a size, so nothing is trained.
# To compare the methods: psgdsim sweep diloco_bandwidth_2nodes
name: diloco-bandwidth-2-nodes
seed: 1
world_size: 2
model: {kind: sized, parameters: 1000000000, dtype: bfloat16, layers: 24}
data: {kind: none}
batch_size: 1
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: diloco, period: 100}
topology: {kind: star, bandwidth: 2 Gbit/s, latency: 0 s}
compute: {kind: constant, time: 100 ms}
trace: steps
max_steps: 1000
evaluate: {every: null}
sweep:
  settings:
    - {name: data parallel, strategy: {kind: all_reduce, bucket_size: 25 MiB}, max_steps: 2}
    - {name: DiLoCo, strategy: {kind: diloco, period: 100}}
    - name: streaming with 4 bits
      strategy: {kind: streaming_diloco, period: 100, fragments: 8, delay: 1, algorithm: broadcast}
      codec: {kind: block_quantize, bits: 4}
