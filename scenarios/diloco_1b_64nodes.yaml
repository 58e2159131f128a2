# Question: how busy are 64 workers that train a billion parameters over 1 Gbit/s?
# See: with DiLoCo and 500 local steps, they compute for 60 % of the time, and with 100 local steps for 23 %
# (--set strategy.period=100). With an all-reduce in every step, they compute for only 0.3 % of the time
# (--set strategy='{kind: all_reduce}'). The model `sized` has only a size, so nothing is trained, and the simulation
# takes seconds.
name: diloco-1b-64-nodes
seed: 1
world_size: 64
model: {kind: sized, parameters: 1000000000, dtype: bfloat16, layers: 24}
data: {kind: none}
batch_size: 1
optimizer: {kind: adamw, learning_rate: 0.0004}
strategy: {kind: diloco, period: 500}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 1 ms}
compute: {kind: constant, time: 100 ms}
trace: steps
max_steps: 1000
evaluate: {every: null}
