# Question: do gradients with four bits per value train as well as uncompressed ones?
# See: yes, the test accuracy is 0.94 either way. With four bits (QSGD), 200 steps send 149.9 MB and take 5.6 s. Without
# compression (--set codec='{kind: identity}'), they send 1173 MB and take 16.3 s. The scenario codecs_8nodes_sweep
# compares more codecs.
name: codecs-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: broadcast}
codec: {kind: qsgd, levels: 7, bucket_size: 512}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: constant, time: 20 ms, rows: 16}
max_steps: 200
evaluate: {every: 10 steps}
execution: exact
