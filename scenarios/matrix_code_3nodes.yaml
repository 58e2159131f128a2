# Question: does a gradient code that is written as a matrix hide a straggler?
# See: yes. Any two rows combine to [1, 1, 1] (Tandon et al.), so the server does not wait for worker 0,
# and a step takes 20 ms. Synchronous SGD waits, and takes 110 ms (--set strategy=ssgd).
name: matrix-code-3-nodes
seed: 1
world_size: 3
model: {kind: softmax_regression}
data: {kind: digits}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.5}
strategy: {kind: gradient_coding, stragglers: 1, code: [[0.5, 1, 0], [0, 1, -1], [0.5, 0, 1]]}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 100 us}
compute: {kind: fixed_slow_set, time: 10 ms, delay: 100 ms, ranks: [0]}
max_steps: 60
