# Question: which method trains a language model fastest on eight distant machines?
# See: DeMo and Streaming DiLoCo are the first to reach an accuracy of 0.8. A single run of this file uses Streaming
# DiLoCo, whose first 60 steps take 70 ms each. With an all-reduce in every step, a step takes 345 ms.
# To compare the methods: psgdsim sweep diloco_gpt_8nodes --out runs/gpt, then psgdsim compare runs/gpt
name: diloco-gpt-8-nodes
seed: 1
world_size: 8
model: {kind: transformer, width: 32, depth: 1, heads: 2}
data: {kind: text, context: 32}
batch_size: 8
optimizer: {kind: adamw, learning_rate: 0.01}
strategy: {kind: streaming_diloco, period: 20, delay: 5, outer_learning_rate: 0.7, outer_momentum: 0.5}
topology: {kind: star, bandwidth: 200 Mbit/s, latency: 20 ms}
compute: {kind: shifted_exponential, shift: 45 ms, mean: 5 ms}
max_steps: 1200
target_accuracy: 0.8
evaluate: {every: 100 steps}
trace: steps
sweep:
  settings:
    - {name: all-reduce, strategy: {kind: all_reduce}}
    - {name: local SGD, strategy: {kind: local_sgd, period: 20}}
    - {name: DiLoCo, strategy: {kind: diloco, period: 20, outer_learning_rate: 0.7, outer_momentum: 0.5}}
    - name: streaming DiLoCo
      strategy: {kind: streaming_diloco, period: 20, delay: 5, outer_learning_rate: 0.7, outer_momentum: 0.5}
    - {name: DeMo, strategy: {kind: demo, k: 32}, optimizer: {kind: sgd, learning_rate: 0.003}}
