# Question: how far should workers be allowed to run ahead of the slowest one (SSP)?
# See: a small bound brings most of the gain if compute times vary at random, as here. 10 epochs take 4.3 s with a bound
# of 4 steps, 8.4 s if all wait for the slowest (--set strategy.staleness_bound=0), and 3.7 s with a fully asynchronous
# server. All three reach a test accuracy of 0.96. With --set strategy.cached_reads=true, fewer bytes are sent, but the
# gradients are staler.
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
