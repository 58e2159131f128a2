# Question: which codec reaches a test accuracy of 0.9 with the fewest bytes?
# See: top-k with error feedback needs only 0.87 MB if it sends a hundredth of the values, in four bits each.
# Uncompressed gradients need 58.7 MB. QSGD with the Euclidean norm and Elias coding sends a third of the bytes of QSGD
# with four bits per value. Signs with the optimizer signum need the fewest steps, 50. A codec that drops too much never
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
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us, multicast: native}
compute: {kind: constant, time: 20 ms, rows: 16}
max_steps: 1000
target_accuracy: 0.9
evaluate: {every: 10 steps}
execution: exact
sweep:
  settings:   # each comment gives the total traffic and the time
    - {codec: {kind: identity}}                                                                  # 58.7 MB, 5.52 s
    - {codec: {kind: cast, dtype: bfloat16}}                                                     # 29.4 MB, 3.47 s
    - {codec: {kind: cast, dtype: float8_e4m3fn}}                                                # 14.8 MB, 2.45 s
    - {codec: {kind: natural}}                                                                   # 16.7 MB, 2.58 s
    - {codec: {kind: natural_dithering}}                                                         # 7.49 MB, 1.94 s
    - {codec: {kind: block_quantize, bits: 4, stochastic: true}}                                 # 7.41 MB, 1.93 s
    - {codec: {kind: qsgd}}                                                                      # 7.49 MB, 1.94 s
    - {codec: {kind: qsgd, norm: l2, coding: elias}}                                             # 2.62 MB, 1.6 s
    - {codec: {kind: compressed, codec: {kind: qsgd, norm: l2}}}                                 # 2.72 MB, 1.6 s
    - {codec: {kind: layers, layers: {'layers.*.bias': {kind: identity}, default: {kind: qsgd, levels: 1}}}}   # 4.43 MB, 1.72 s
    - {codec: {kind: unless_larger, codec: {kind: qsgd}}}                                        # 7.63 MB, 1.95 s
    - {codec: {kind: eden}}                                                                      # 3.86 MB, 1.68 s
    - {codec: {kind: drive}}                                                                     # 2 MB, 1.55 s
    - {codec: {kind: laq_grid}}                                                                  # 7.37 MB, 1.93 s
    - {codec: {kind: sgq}}                                                                       # 7.49 MB, 1.94 s
    - {codec: {kind: tqn}}                                                                       # 6.03 MB, 2.64 s
    - {codec: {kind: terngrad}}                                                                  # 3.84 MB, 1.68 s
    - {codec: {kind: flat, codec: {kind: terngrad}}}                                             # 3.72 MB, 1.68 s
    - {codec: {kind: sign}, optimizer: {kind: signum, learning_rate: 0.001}}                     # 1.36 MB, 1.1 s
    - {codec: {kind: error_feedback, codec: {kind: scaled_sign}}}                                # 2.01 MB, 1.55 s
    - {codec: {kind: error_feedback, codec: {kind: one_bit}}}                                    # 3.25 MB, 1.64 s
    - {codec: {kind: diana, codec: {kind: natural}}}                                             # 16.7 MB, 2.58 s
    - {codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.01}}}                         # 1.41 MB, 1.72 s
    - {codec: {kind: error_feedback, codec: {kind: leafwise, codec: {kind: top_k, ratio: 0.01, index_coding: auto}}}}   # 1.33 MB, 2.11 s
    - {codec: {kind: error_feedback, codec: {kind: chain, codecs: [{kind: top_k, ratio: 0.01}, {kind: qsgd}]}}}   # 0.87 MB, 1.68 s
    - {codec: {kind: ef21, codec: {kind: top_k, ratio: 0.01}}}                                   # 3.7 MB, 4.5 s
    - {codec: {kind: momentum_correction, codec: {kind: top_k, ratio: 0.01}}, optimizer.learning_rate: 0.02}   # 1.23 MB, 1.5 s
    - {codec: {kind: dgc, ratio: 0.01}, optimizer.learning_rate: 0.02}                           # 1.41 MB, 1.72 s
    - {codec: {kind: error_feedback, codec: {kind: random_k, ratio: 0.01}}}                      # 1.92 MB, 4.38 s
    - {codec: {kind: error_feedback, codec: {kind: threshold, value: 0.02}}}                     # 1.56 MB, 1.73 s
    - {codec: {kind: error_feedback, codec: {kind: power_sgd}}}                                  # 3.38 MB, 1.65 s
    - {codec: {kind: error_feedback, codec: {kind: count_sketch, columns: 2000}}}                # 125 MB, 16.6 s
    - {codec: {kind: fetch_sgd, columns: 2000}, strategy.algorithm: ring}                        # 39.8 MB, 1.99 s
