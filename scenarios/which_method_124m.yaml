# Question: which method trains 124 million parameters fastest, and at which bandwidth?
# See: this file is an input for `psgdsim plan`, which tries the methods for you; docs/plan.md shows how. A single run
# of this file is the plan's baseline, an all-reduce as in PyTorch's DDP.
name: which-method-124m
world_size: 8
model: {kind: transformer, width: 32, depth: 1, heads: 2}  # the small model that is really trained
data: {kind: text, context: 16}                            # synthetic stories, unless you set data.path
batch_size: 8
optimizer:
  kind: adamw
  learning_rate: 0.02
  b2: 0.99
  clip_norm: 1
  groups: [{params: [tokens], learning_rate: 0.1}]         # otherwise so narrow a model stalls for hundreds of steps
  schedule: {kind: cosine, total_steps: 288, warmup_steps: 28, final_factor: 0.1}
strategy: {kind: all_reduce, bucket_size: 25 MiB, chunk: 1 MiB}
timed_as: {parameters: 124000000, dtype: bfloat16}         # the large model whose times and bytes are simulated
compute: {kind: flops, device: h100, utilisation: 0.4, tokens: 65536}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 1 ms}
max_steps: 288
execution: exact                                           # one engine for all methods, so that all round alike
evaluate: {every: 12 steps, max_rows: 256}
