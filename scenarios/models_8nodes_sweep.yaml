# Question: which models train faster on eight machines with 1 Gbit/s than on one?
# See: those with much computation per parameter. A residual network processes samples 4.1 times as fast as on one
# machine, and the small convolutional network of this file 1.7 times as fast. Wide dense layers gain a little. All
# other models become slower, because they spend more time sending than computing.
# To compare the models: psgdsim sweep models_8nodes_sweep
name: models-8-nodes-sweep
seed: 1
world_size: 8
model: {kind: cnn}
data: {kind: digits}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.01}
strategy: {kind: all_reduce, algorithm: ring}
codec: {kind: identity}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
compute: {kind: flops, rate: 10 GFLOP/s}
max_steps: 20
sweep:
  settings:   # each comment gives the speed-up over one machine
    - {model: {kind: quadratic, dim: 100000}, data: {kind: none}}                                # 0.05
    - {model: {kind: linear_regression}, data: {kind: synthetic_linear, num_features: 1000, num_samples: 2000}}   # 0.07
    - {model: {kind: softmax_regression}, data: {kind: synthetic_classification, num_features: 100, num_samples: 2000}}   # 0.07
    - {model: {kind: mlp, hidden: [128, 128]}}                                                   # 0.75
    - {model: {kind: mlp, hidden: [512, 512]}}                                                   # 1.1
    - {model: {kind: resnet, depth: 8}}                                                         # 4.2
