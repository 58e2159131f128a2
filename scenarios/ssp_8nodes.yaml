# Question: if now one machine is slow and now another, how far ahead must the others be allowed to get?
# See: 4.3 s for 10 epochs with staleness_bound=4, 8.7 s with 0 (all wait for the slowest), and 3.7 s with sync=async: a
# small bound gets most of it. All have a test accuracy of 0.96. With cached_reads=true fewer bytes are sent, but
# gradients are older.
name: ssp-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: parameter_server, sync: ssp, staleness_bound: 4}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 10 ms, mean: 20 ms, rows: 16}
epochs: 10
evaluate: {every: 1 epoch}
execution: exact
