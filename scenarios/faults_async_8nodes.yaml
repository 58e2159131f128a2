# Question: what do a slow link, a crash and a partition cost an asynchronous server?
# See: the run takes 1.01 s instead of 0.89 s, because only the affected workers lose their gradients. With a
# synchronous server (--set strategy.sync=bsp), it takes 1.59 s. Gradients that the partition (`cut`) held back are up
# to 73 updates old. The timeline shows all three faults, and the return of worker 4 after its crash.
name: faults-async-8-nodes
seed: 1
world_size: 8
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: parameter_server, sync: async, on_peer_loss: drop}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: constant, time: 20 ms, rows: 16}
changes:
  - kind: bandwidth_trace
    rows: [[100 ms, host1.*, 10 Mbit/s], [350 ms, host1.*, 1 Gbit/s]]
faults:
  - {kind: crash, rank: 4, at: 400 ms, restart_after: 150 ms}
  - {kind: cut, ranks: [6, 7], at: 650 ms, for: 250 ms}
max_steps: 40
evaluate: {every: 10 steps}
