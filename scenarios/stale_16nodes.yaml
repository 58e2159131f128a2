# Question: does delay compensation help if gradients are too stale to train well?
# See: yes. Gradients are up to 15 updates old here. Without compensation (--set strategy.delay_compensation=null), the
# test accuracy is below 0.5 after 10 epochs, and with it 0.79. A synchronous server reaches 0.84. It takes 2.7 s and
# the others 1.3 s, because their workers use the server's link in turn. In the scenario async_8nodes, one worker is
# also slower than the others.
name: stale-16-nodes
seed: 1
world_size: 16
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: parameter_server, sync: async, delay_compensation: {kind: adaptive}}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: constant, time: 20 ms, rows: 16}
epochs: 10
evaluate: {every: 1 epoch}
execution: exact
