# Question: what does coding the shuffle gain, where the switch copies multicasts, and what does it cost?
# See: 8/7 D, about 1.1 D, of gradient on the wire per step, a fraction of what plain_8nodes and ring_8nodes send, for 7
# times the arithmetic. At 100 Mbit/s arithmetic decides and ring wins; at topology.bandwidth='1 Mbit/s' ccdc does. Same
# accuracy, 0.84, in all.
name: ccdc-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: coded_shuffle, code: ccdc, redundancy: 7}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us, multicast: native}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
execution: exact
