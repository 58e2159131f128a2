# Question: which codec reaches a test accuracy of 0.9 with the fewest bytes?
# See: top-k with error feedback needs only 6.07 MB if it sends a hundredth of the values, in four bits each.
# Uncompressed gradients need 375.4 MB. QSGD with the Euclidean norm and Elias coding sends a third of the bytes of QSGD
# with four bits per value. Signs with the optimizer signum need the fewest steps, 42. A codec that drops too much never
# reaches the target, such as a small sketch with error feedback.
# To compare the codecs: psgdsim sweep codecs_8nodes_sweep
name: codecs-8-nodes-sweep
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: broadcast}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: constant, time: 20 ms, rows: 16}
max_steps: 1000
target_accuracy: 0.9
execution: exact
sweep:
  settings:   # each comment gives the total traffic and the time
    - {codec: {kind: identity}}                                                                  # 54.5 MB, 5.13 s
    - {codec: {kind: cast, dtype: bfloat16}}                                                     # 27.3 MB, 3.22 s
    - {codec: {kind: cast, dtype: float8_e4m3fn}}                                                # 13.8 MB, 2.28 s
    - {codec: {kind: natural}}                                                                   # 15.5 MB, 2.4 s
    - {codec: {kind: natural_dithering}}                                                         # 6.96 MB, 1.8 s
    - {codec: {kind: block_quantize, bits: 4, stochastic: true}}                                 # 6.88 MB, 1.79 s
    - {codec: {kind: qsgd}}                                                                      # 6.96 MB, 1.8 s
    - {codec: {kind: qsgd, norm: l2, coding: elias}}                                             # 2.44 MB, 1.48 s
    - {codec: {kind: compressed, codec: {kind: qsgd, norm: l2}}}                                 # 2.53 MB, 1.49 s
    - {codec: {kind: layers, layers: {'layers.*.bias': {kind: identity}, default: {kind: qsgd, levels: 1}}}}   # 4.12 MB, 1.6 s
    - {codec: {kind: unless_larger, codec: {kind: qsgd}}}                                        # 7.08 MB, 1.81 s
    - {codec: {kind: eden}}                                                                      # 3.58 MB, 1.56 s
    - {codec: {kind: drive}}                                                                     # 1.85 MB, 1.44 s
    - {codec: {kind: laq_grid}}                                                                  # 6.85 MB, 1.79 s
    - {codec: {kind: sgq}}                                                                       # 6.96 MB, 1.8 s
    - {codec: {kind: tqn}}                                                                       # 5.21 MB, 2.28 s
    - {codec: {kind: terngrad}}                                                                  # 3.84 MB, 1.68 s
    - {codec: {kind: flat, codec: {kind: terngrad}}}                                             # 3.72 MB, 1.67 s
    - {codec: {kind: sign}, optimizer: {kind: signum, learning_rate: 0.001}}                     # 1.14 MB, 0.928 s
    - {codec: {kind: error_feedback, codec: {kind: scaled_sign}}}                                # 1.86 MB, 1.44 s
    - {codec: {kind: error_feedback, codec: {kind: one_bit}}}                                    # 3.02 MB, 1.52 s
    - {codec: {kind: diana, codec: {kind: natural}}}                                             # 15.5 MB, 2.4 s
    - {codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.01}}}                         # 1.41 MB, 1.71 s
    - {codec: {kind: error_feedback, codec: {kind: leafwise, codec: {kind: top_k, ratio: 0.01, index_coding: auto}}}}   # 1.13 MB, 1.8 s
    - {codec: {kind: error_feedback, codec: {kind: chain, codecs: [{kind: top_k, ratio: 0.01}, {kind: qsgd}]}}}   # 0.867 MB, 1.68 s
    - {codec: {kind: ef21, codec: {kind: top_k, ratio: 0.01}}}                                   # 3.87 MB, 4.72 s
    - {codec: {kind: momentum_correction, codec: {kind: top_k, ratio: 0.01}}, optimizer.learning_rate: 0.02}   # 1.14 MB, 1.39 s
    - {codec: {kind: dgc, ratio: 0.01}, optimizer.learning_rate: 0.02}                           # 1.32 MB, 1.61 s
    - {codec: {kind: error_feedback, codec: {kind: random_k, ratio: 0.01}}}                      # 2.01 MB, 4.58 s
    - {codec: {kind: error_feedback, codec: {kind: threshold, value: 0.02}}}                     # 13.4 MB, 2.28 s
    - {codec: {kind: error_feedback, codec: {kind: power_sgd}}}                                  # 3.14 MB, 1.53 s
    - {codec: {kind: error_feedback, codec: {kind: count_sketch, columns: 2000}}}                # 125 MB, 16.6 s
    - {codec: {kind: fetch_sgd, columns: 2000}, strategy.algorithm: ring}                        # 39.8 MB, 1.99 s
