# Question: which optimizer reaches a test accuracy of 0.95 in the fewest steps?
# See: schedule_free, in 26 steps. Adam, which a single run of this file uses, needs 42 steps and 61.8 MB. If the
# workers send only signs, signum needs 95 steps, but just 18.1 MB. Muon inside DiLoCo (MuLoCo) needs 60 steps and
# 8.83 MB. The learning rates are not tuned.
# To compare the optimizers: psgdsim sweep optimizers_8nodes_sweep
name: optimizers-8-nodes-sweep
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: adam, learning_rate: 0.003}
strategy: {kind: all_reduce, algorithm: ring}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: constant, time: 20 ms, rows: 16}
max_steps: 1000
target_accuracy: 0.95
sweep:
  settings:   # each comment gives the steps and the total traffic
    - {optimizer: {kind: sgd, learning_rate: 0.2}}                                               # 110 steps, 162 MB
    - {optimizer: {kind: momentum, learning_rate: 0.05}}                                         # 44 steps, 64.8 MB
    - {optimizer: {kind: adamw, learning_rate: 0.003, weight_decay: 0.01}}                       # 42 steps, 61.8 MB
    - {optimizer: {kind: signum, learning_rate: 0.001}}                                          # 65 steps, 95.7 MB
    - {optimizer: {kind: signum, learning_rate: 0.001}, codec: {kind: sign}, strategy.algorithm: broadcast}   # 95 steps, 18.1 MB
    - {optimizer: {kind: lion, learning_rate: 0.001}}                                            # 80 steps, 118 MB
    - {optimizer: {kind: lamb, learning_rate: 0.01}}                                             # 55 steps, 80.9 MB
    - {optimizer: {kind: adafactor, learning_rate: 0.03}}                                        # 70 steps, 103 MB
    - {optimizer: {kind: schedule_free, learning_rate: 0.01}}                                    # 26 steps, 38.3 MB
    - {optimizer: {kind: muon}}                                                                  # 65 steps, 95.7 MB
    - {optimizer: {kind: muon}, strategy: {kind: diloco, period: 10}}                            # 60 steps, 8.83 MB
    - {optimizer: {kind: rmsprop, learning_rate: 0.003}}                                         # 42 steps, 61.8 MB
    - {optimizer: {kind: adagrad, learning_rate: 0.03}}                                          # 36 steps, 53 MB
    - {optimizer: {kind: adadelta}}                                                              # 50 steps, 73.6 MB
