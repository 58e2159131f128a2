# Question: what does a privacy budget buy in accuracy, seconds and bytes if clients drop out, and does compression hurt?
# See: an epsilon of 6 lasts for 52 rounds, and buys a test accuracy of 0.90 in 92 s and 18.5 MB. With qsgd it buys 0.89
# in 67 s and 10.9 MB. `psgdsim plot SWEEP --x epsilon` draws the accuracy over epsilon; also try `time` and `bytes`.
name: private-700-clients-sweep
seed: 1
world_size: 700                      # about two digits each
model: {kind: softmax_regression}
data: {kind: digits}
batch_size: 4
optimizer: {kind: sgd, learning_rate: 1.0}
strategy:
  kind: fedavg
  client_fraction: 0.1
  local_epochs: 1
  timeout: 3 s
  on_peer_loss: drop
  privacy: {clip: 2.0, noise: 1.0, delta: 1e-5}
topology: {kind: star, bandwidth: 2 Mbit/s, latency: 30 ms}
compute: {kind: bernoulli_slowdown, time: 50 ms, delay: 10 s, probability: 0.002}   # such a client is late
faults: [{kind: crash, mtbf: 300 s, mttr: 30 s}]                                    # one in eleven is down
max_steps: 200
target: {metric: epsilon, value: 6}
evaluate: {every: 2 steps}
sweep:
  settings:
    - {name: float32}
    - {name: qsgd, codec: {kind: qsgd, levels: 7}}
    - {name: top_k, codec: {kind: top_k, ratio: 0.1}}
