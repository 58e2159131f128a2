# Question: which federated method is fastest if clients stall and their data differ?
# See: FedAdam and FedYogi reach a test accuracy of 0.93 first, in 16.9 s and with 0.657 MB. Plain FedAvg, which a
# single run of this file uses, needs 100 s and 4.54 MB. FedBuff and FedAsync save time, because they do not wait for
# clients that stall, but they save no bytes. Each client has two classes, and the learning rates are not tuned.
# To compare the methods: psgdsim sweep federated_10clients_sweep
name: federated-10-clients-sweep
seed: 1
world_size: 10
model: {kind: softmax_regression}
data: {kind: digits, partition: {kind: label_shards}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.5}
strategy: {kind: fedavg, client_fraction: 1.0, local_epochs: 5, full_batch: true}
topology: {kind: star, bandwidth: 10 Mbit/s, latency: 20 ms}
compute: {kind: bernoulli_slowdown, time: 2 ms, delay: 1 s, probability: 0.05, rows: 16}
max_steps: 1000
target_accuracy: 0.93
evaluate: {every: 1 step}
sweep:
  settings:   # each comment gives the time and the total traffic
    - {strategy.proximal: 0.1}                                                                  # 95.4 s, 4.32 MB
    - {strategy.control_variates: true}                                                         # 67.7 s, 5.71 MB
    - {strategy.server_optimizer: {kind: momentum, learning_rate: 1.0}}                         # 25.8 s, 0.986 MB
    - {strategy.server_optimizer: {kind: fed_adam, learning_rate: 0.1}}                         # 16.9 s, 0.657 MB
    - {strategy.server_optimizer: {kind: fed_yogi, learning_rate: 0.1}}                         # 16.9 s, 0.657 MB
    - {strategy: {kind: fedbuff, client_fraction: 1.0, local_epochs: 5, full_batch: true}}      # 41.1 s, 5.79 MB
    - {strategy: {kind: fedasync, client_fraction: 1.0, local_epochs: 5, full_batch: true}}     # 31.9 s, 4.66 MB
