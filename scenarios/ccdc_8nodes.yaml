# Question: how much traffic does coded SGD (CCDC) save, and what does it cost?
# See: in each step, the workers together send 8.0 times the size of one gradient. A ring all-reduce
# (ring_8nodes) sends 14 times that size. The price is 7 times the computation, so the ring is
# faster at 100 Mbit/s, and even one worker is. CCDC beats the ring at 1 Mbit/s. Both reach a test
# accuracy of 0.84. linear_code_9nodes has a code that makes one model faster.
name: ccdc-8-nodes
seed: 1
world_size: 8                                               # workers
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16                                              # samples per worker and step
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: coded_shuffle, code: ccdc, redundancy: all but one}  # 7 workers per sample
codec: {kind: identity}                                     # no compression
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}  # one switch
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}  # time for 16 samples
epochs: 5
execution: exact                                            # the same bits as a real run
