# Question: how fast is synchronous SGD with a ring all-reduce?
# See: 5 epochs take about 3.0 s, less than with plain_8nodes or ccdc_8nodes on the same network. In each step, every
# worker sends 7/4 times the size of the gradient, which makes 14 times its size in all, with or without multicast. A
# step also waits for 14 latencies in a row, but that matters only if gradients are small.
name: ring-8-nodes
seed: 1
world_size: 8                                  # workers; `psgdsim list` shows the choices for the keys below
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}   # the data, and how it is split among the workers
batch_size: 16                                 # samples per worker and step
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce, algorithm: ring}  # how workers train together
codec: {kind: identity}                        # how gradients are compressed: not at all
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 20 ms, mean: 5 ms, rows: 16}   # time for a gradient of 16 samples
epochs: 5
evaluate: {every: 1 epoch}
execution: exact                               # the same bits as a real run; remove it to simulate faster
