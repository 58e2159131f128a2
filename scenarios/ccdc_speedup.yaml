# Question: what does coding gain in groups of 2 to 9 nodes, on a fast and on a slow network?
# See: nothing on the fast one, where a step of 4 nodes takes 103 ms plain and 301 ms with CCDC at redundancy 3. On the slow
# one CCDC takes 413 ms, plain 435 ms and a ring 604 ms. In larger groups CCDC trains many models at once, and each of them
# slowly. notebooks/speedup_curves.ipynb draws the curves, with points measured in real mode.
name: ccdc-speedup
seed: 1
world_size: 4
model: {kind: sized, parameters: 26122}   # the time and bytes of ccdc_8nodes' perceptron, without its arithmetic
data: {kind: none}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce, algorithm: broadcast}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us, multicast: native}
compute: {kind: constant, time: 100 ms, rows: 16}
max_steps: 3
evaluate: {every: null}
trace: steps
real: {emulate: user}                     # real runs get the same links and compute times
sweep:
  grid:
    world_size: 2..9
  settings:
    method:
      - {name: plain}                     # each node multicasts its gradient
      - {name: ring, strategy.algorithm: ring}
      - {name: combined, strategy.kind: coded_shuffle, strategy.code: combine, strategy.redundancy: 1}   # CCDC without its XORs
      - {name: combined, strategy.kind: coded_shuffle, strategy.code: combine, strategy.redundancy: 2}
      - {name: combined, strategy.kind: coded_shuffle, strategy.code: combine, strategy.redundancy: 3}
      - {name: CDC, strategy.kind: coded_shuffle, strategy.code: cdc_all_gather, strategy.redundancy: 1}
      - {name: CDC, strategy.kind: coded_shuffle, strategy.code: cdc_all_gather, strategy.redundancy: 2}
      - {name: CDC, strategy.kind: coded_shuffle, strategy.code: cdc_all_gather, strategy.redundancy: 3}
      - {name: CCDC, strategy.kind: coded_shuffle, strategy.code: ccdc, strategy.redundancy: 1}
      - {name: CCDC, strategy.kind: coded_shuffle, strategy.code: ccdc, strategy.redundancy: 2}
      - {name: CCDC, strategy.kind: coded_shuffle, strategy.code: ccdc, strategy.redundancy: 3}
    link:
      - {name: 1 Gbit/s switch}
      - {name: 10 Mbit/s shared medium, topology.kind: shared_medium, topology.bandwidth: 10 Mbit/s}
