# Question: what does it save if the server compresses its replies, too?
# See: the workers send the largest 1 % of their gradients, and the server replies with as few values. It then sends
# 2.5 MB, and 20 epochs take 7.9 s. With uncompressed replies (--set strategy.downlink=null), it sends 184 MB, and they
# take 22.4 s. The test accuracy is 0.96 both times. Not every codec suits the replies: one whose error can be larger
# than its input, such as qsgd with one level, ruins the model.
name: double-compression-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: parameter_server, downlink: {kind: top_k, ratio: 0.01, index_coding: auto}}
codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.01, index_coding: auto}}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
