# Question: how fast is synchronous SGD if each worker sends its gradient to all others?
# See: the workers together send 56 gradients per step, because each makes a copy for every other. A switch that copies
# multicasts (--set topology.multicast=native) would leave 8, but save little time, because each worker must receive
# all other gradients either way. The final parameters equal those of ccdc_8nodes, bit for bit.
name: plain-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce, algorithm: broadcast}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
epochs: 5
evaluate: {every: 1 epoch}
execution: exact
