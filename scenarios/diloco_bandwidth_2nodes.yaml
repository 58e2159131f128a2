# Question: how much of the time do two data centres compute that train a billion parameters over 2 Gbit/s?
# See: 1.2 % if they add up all gradients, 56 % with DiLoCo, 88 % with Streaming DiLoCo and 4 bits. This is the setting of
# table 4 of arXiv 2501.18512; docs/large_models.md has its numbers beside ours. Nothing is trained here.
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
