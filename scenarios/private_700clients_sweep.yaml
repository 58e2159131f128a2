# Question: what accuracy does a privacy budget buy, and does compression hurt?
# See: a budget of epsilon = 6 lasts for 52 rounds of FedAvg with clients that drop out. These rounds reach a test
# accuracy of 0.90, take 64 s and send 18.6 MB. With the codec qsgd they reach 0.89, take 63 s and send 11.0 MB.
# To compare the codecs: psgdsim sweep private_700clients_sweep --out runs/private
# To draw the accuracy over epsilon: psgdsim plot runs/private --x epsilon (or --x time, or --x bytes)
name: private-700-clients-sweep
seed: 1
world_size: 700                      # clients, with about two images each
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
compute: {kind: bernoulli_slowdown, time: 50 ms, delay: 10 s, probability: 0.002}   # a delayed client misses the round
faults: [{kind: crash, mtbf: 300 s, mttr: 30 s}]                                    # one client in eleven is down
max_steps: 200
target: {metric: epsilon, value: 6}
evaluate: {every: 2 steps}
sweep:
  settings:
    - {name: uncompressed}
    - {name: QSGD, codec: {kind: qsgd, levels: 7}}
    - {name: top-k, codec: {kind: top_k, ratio: 0.1}}
