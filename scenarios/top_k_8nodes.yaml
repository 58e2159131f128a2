# Question: what is lost if workers send only the largest 1 % of their gradients?
# See: no accuracy, thanks to error feedback: the run ends at 0.96, as it does without compression
# (--set codec='{kind: identity}'). The workers send 2.5 MB instead of 184 MB. The server still replies with all
# parameters, so the time falls only from 35.5 s to 22.4 s. Without error feedback
# (--set codec='{kind: top_k, ratio: 0.01}'), the test accuracy is 0.92.
name: top-k-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.2}
strategy: {kind: parameter_server}
codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.01, index_coding: auto}}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 20
evaluate: {every: 1 epoch}
execution: exact
