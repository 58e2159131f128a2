# Question: which strategy trains to a test accuracy of 0.9 in the shortest time, and which with the fewest bytes?
# See: averages after eight steps with a momentum of their own (slow_mo, bmuf, diloco) are the quickest, 2.2 s, for
# 11.8 MB; only fedavg sends less, in 15 s, because it evaluates once in 10 rounds. A step of asgd is an update per
# worker. ssgd, lag and gradient_coding wait for one server's link: 17 s and more, where all_reduce takes 5.8 s.
name: strategies-8-nodes-sweep
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce}
codec: {kind: identity}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}
max_steps: 2000
target_accuracy: 0.9
evaluate: {every: 10 steps}
sweep:
  settings:   # beside each: what all ranks sent, and the time
    - {strategy: {kind: all_reduce}}                                  # 162 MB, 5.81 s
    - {strategy: {kind: fast}}                                        # 162 MB, 3.3 s
    - {strategy: {kind: pa}}                                          # 162 MB, 5.81 s
    - {strategy: {kind: local_sgd}}                                   # 23.6 MB, 4.08 s
    - {strategy: {kind: slow_mo, period: 8}}                          # 11.8 MB, 2.18 s
    - {strategy: {kind: bmuf}}                                        # 11.8 MB, 2.18 s
    - {strategy: {kind: diloco, period: 8}}                           # 11.8 MB, 2.18 s
    - {strategy: {kind: fedavg, client_fraction: 0.5}}                # 8.38 MB, 14.9 s
    - {strategy: {kind: ssgd}}                                        # 184 MB, 17.1 s
    - {strategy: {kind: asgd}}                                        # 68.7 MB, 3.39 s
    - {strategy: {kind: parameter_server, sync: backup, backup: 1}}   # 211 MB, 19.4 s
    - {strategy: {kind: easgd}}                                       # 28.5 MB, 4.41 s
    - {strategy: {kind: lag}}                                         # 184 MB, 17.1 s
    - {strategy: {kind: laq}}                                         # 199 MB, 23.4 s
    - {strategy: {kind: gradient_coding, stragglers: 1}}              # 184 MB, 19.1 s
    - {strategy: {kind: coded_shuffle, redundancy: 7}}                # 93.6 MB, 28.1 s
    - {strategy: {kind: d_psgd}}                                      # 201 MB, 3.49 s
    - {strategy: {kind: sgp}}                                         # 109 MB, 5.23 s
    - {strategy: {kind: ad_psgd}}                                     # 99.9 MB, 3.1 s
