# Question: does coded SGD pay off with 2 to 9 workers, on a fast network and on slow uplinks?
# See: not on the fast network, where a step of 4 workers takes 103 ms without coding, and 301 ms with CCDC at a
# redundancy of 3. On slow uplinks CCDC wins with 603 ms, against 1001 ms without coding and 1416 ms for a ring
# all-reduce. With more workers, CCDC trains many models at once, but each of them slowly.
# A single worker beats them all there; coded_speedup has codes that make one model faster.
name: ccdc-speedup
seed: 1
world_size: 4
model: {kind: sized, parameters: 26122}   # as large as the model of ccdc_8nodes, but nothing is trained
data: {kind: none}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce, algorithm: broadcast}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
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
      - {name: broadcast}                 # each worker multicasts its gradient
      - {name: ring, strategy.algorithm: ring}
      - {name: uncoded, strategy.kind: coded_shuffle, strategy.code: combine, strategy.redundancy: 1}   # CCDC's sums, not coded
      - {name: uncoded, strategy.kind: coded_shuffle, strategy.code: combine, strategy.redundancy: 2}
      - {name: uncoded, strategy.kind: coded_shuffle, strategy.code: combine, strategy.redundancy: 3}
      - {name: CDC, strategy.kind: coded_shuffle, strategy.code: cdc_all_gather, strategy.redundancy: 1}
      - {name: CDC, strategy.kind: coded_shuffle, strategy.code: cdc_all_gather, strategy.redundancy: 2}
      - {name: CDC, strategy.kind: coded_shuffle, strategy.code: cdc_all_gather, strategy.redundancy: 3}
      - {name: CCDC, strategy.kind: coded_shuffle, strategy.code: ccdc, strategy.redundancy: 1}
      - {name: CCDC, strategy.kind: coded_shuffle, strategy.code: ccdc, strategy.redundancy: 2}
      - {name: CCDC, strategy.kind: coded_shuffle, strategy.code: ccdc, strategy.redundancy: 3}
    link:
      - {name: 1 Gbit/s switch}
      - name: slow uplinks                # a relay on a fast host copies the multicasts
        topology: {kind: star, bandwidth: 100 Mbit/s, uplink: 1 Mbit/s, latency: 200 us, multicast: relay}
        hosts: {kinds: [{count: 1, role: relay, uplink: 1 Gbit/s, downlink: 1 Gbit/s}]}
