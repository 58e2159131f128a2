# Question: can a code make 9 workers with slow uplinks faster than any exact uncoded run?
# See: yes. Each worker computes three blocks and sends a third of a gradient, so a step takes 617 ms. Without a code it
# takes 1047 ms, and a single worker needs 900 ms for the same samples. With a server, which may also leave out one
# straggler, a step takes 761 ms (--set strategy='{kind: gradient_coding, stragglers: 1, pieces: 3}'). Parallel-SGD's
# slices take 610 ms, but need equal bits on all machines (--set strategy.code=ndc --set strategy.assignment=duplicate).
name: linear-code-9-nodes
seed: 1
world_size: 9
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits}
global_batch_size: 144
optimizer: {kind: sgd, learning_rate: 0.4}
strategy: {kind: coded_shuffle, code: linear, redundancy: 3}
topology: {kind: star, bandwidth: 100 Mbit/s, uplink: 1 Mbit/s, latency: 200 us, multicast: relay}
hosts: {kinds: [{count: 1, role: relay, uplink: 1 Gbit/s, downlink: 1 Gbit/s}]}   # it copies the multicasts
compute: {kind: constant, time: 100 ms, rows: 16}
max_steps: 20
