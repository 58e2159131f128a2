# Question: how fast is plain synchronous SGD in which every rank sends its gradient to all others?
# See: 8 D of gradient on the wire per step where the switch copies multicasts, 56 D with topology.multicast=unicast, in
# little more time: each host must receive the gradients of all others either way. The same bits in the parameters as
# ccdc_8nodes.
name: plain-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce, algorithm: broadcast}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us, multicast: native}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
execution: exact
