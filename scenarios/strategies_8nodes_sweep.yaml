# Question: which strategy reaches an accuracy of 0.9 first, and with the fewest bytes?
# See: slow_mo, bmuf and diloco, which average after eight local steps and add an outer momentum, are the fastest: they
# take 2.0 s and send 11.8 MB. Only fedavg sends less, 1.7 MB, and its long rounds take 3.1 s.
# Plain all_reduce takes 5.8 s. With ssgd, lag and gradient_coding, all traffic crosses the link of one server, and they
# take 17 s or more. If you compare steps, note that a step of asgd is one update per worker.
# To compare the strategies: psgdsim sweep strategies_8nodes_sweep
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
sweep:
  settings:   # each comment gives the total traffic and the time
    - {strategy: {kind: all_reduce}}                                  # 162 MB, 5.81 s
    - {strategy: {kind: fast}, execution: exact}                      # 162 MB, 3.23 s
    - {strategy: {kind: pa}}                                          # 162 MB, 5.81 s
    - {strategy: {kind: local_sgd}}                                   # 25 MB, 4.17 s
    - {strategy: {kind: slow_mo, period: 8}}                          # 11.8 MB, 1.98 s
    - {strategy: {kind: bmuf}}                                        # 11.8 MB, 1.98 s
    - {strategy: {kind: diloco, period: 8}}                           # 11.8 MB, 1.98 s
    - {strategy: {kind: fedavg, client_fraction: 0.5}}                # 1.68 MB, 3.06 s
    - {strategy: {kind: ssgd}}                                        # 184 MB, 17.1 s
    - {strategy: {kind: asgd}}                                        # 45.3 MB, 2.28 s
    - {strategy: {kind: parameter_server, sync: backup, backup: 1}}   # 211 MB, 19.4 s
    - {strategy: {kind: easgd}}                                       # 28.5 MB, 4.41 s
    - {strategy: {kind: lag}}                                         # 184 MB, 17.1 s
    - {strategy: {kind: laq}}                                         # 208 MB, 24.4 s
    - {strategy: {kind: gradient_coding, stragglers: 1}}              # 184 MB, 19.1 s
    - {strategy: {kind: coded_shuffle, redundancy: 7}}                # 93.6 MB, 28.1 s
    - {strategy: {kind: d_psgd}, execution: exact}                    # 184 MB, 3.09 s
    - {strategy: {kind: sgp}, execution: exact}                       # 92.2 MB, 4.4 s
    - {strategy: {kind: ad_psgd}}                                     # 108 MB, 3.33 s
