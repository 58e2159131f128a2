# Question: which method is the fastest on my machines, and does the simulation say so too?
# See: `psgdsim fidelity cluster_speedup --hosts hosts.yaml` replaces the network and the compute time below with those
# of your machines, and measures the sizes that fit on them. As written, workers with slow uplinks have one fast host
# for the server and the relay. A step of 6 workers then takes 827 ms with the linear code, and 1067 ms with synchronous
# SGD on the server. A single worker takes 960 ms.
name: cluster-speedup
seed: 1
world_size: 6
model: {kind: mlp, hidden: [350]}
data: {kind: digits}
global_batch_size: 120
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: coded_shuffle, code: linear, redundancy: 2}
topology: {kind: star, bandwidth: 40 Mbit/s, uplink: 1 Mbit/s, latency: 200 us, multicast: relay}
hosts:
  kinds:
    - {count: 1, role: [server, relay], uplink: 200 Mbit/s, downlink: 200 Mbit/s}
compute: {kind: constant, time: 8 ms, rows: 1}
max_steps: 8
evaluate: {every: null}
sweep:
  grid:
    world_size: 2..6,8,12
  settings:
    method:
      - {name: broadcast, strategy: {kind: all_reduce, algorithm: broadcast}}
      - {name: ring, strategy: {kind: all_reduce, algorithm: ring}}
      - {name: SSGD, strategy: {kind: ssgd}}
      - {name: ASGD, strategy: {kind: asgd}}
      - {name: CCDC, strategy: {kind: ccdc, redundancy: all but one}}
      - {name: linear code}
      - {name: gradient code, strategy: {kind: gradient_coding, stragglers: 0, pieces: 2}}
