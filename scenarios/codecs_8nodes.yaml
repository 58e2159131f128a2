# Question: how few bytes of gradient train as well as all of them?
# See: 21.4 MB and 5.5 s for 200 steps with four bits per coordinate, 168 MB and 15.8 s without a codec; the test
# accuracy is 0.94 both times. codecs_8nodes_sweep compares more codecs.
name: codecs-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: broadcast}
codec: {kind: qsgd, levels: 7, bucket_size: 512}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us, multicast: native}
compute: {kind: constant, time: 20 ms, rows: 16}
max_steps: 200
evaluate: {every: 10 steps}
execution: exact
