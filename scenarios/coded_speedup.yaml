# Question: on which network does a code train one model faster, with 2 to 9 workers?
# See: on slow uplinks. There, a step of 9 workers takes 673 ms with a linear code, and 1045 ms with a broadcast. A
# single worker takes 900 ms. On a fast switch, the code takes 204 ms, and a ring 105 ms. With a straggler, a gradient
# code takes 209 ms, and a ring 605 ms; but a backup worker is faster than both.
# notebooks/speedup_curves.ipynb draws the speed-up curves, and adds points that were measured in real mode.
name: coded-speedup
seed: 1
world_size: 9
model: {kind: quadratic, dim: 26122}      # as large as the model of ccdc_8nodes, but quicker to compile
data: {kind: none}
global_batch_size: 144                    # the same job for any number of workers
optimizer: {kind: sgd, learning_rate: 0.05}
strategy: {kind: all_reduce, algorithm: ring}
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
    method:                               # both codes compute each sample twice
      - {name: ring}
      - {name: broadcast, strategy.algorithm: broadcast}
      - {name: backup worker, strategy: {kind: parameter_server, sync: backup, backup: 1}}
      - {name: linear code, strategy: {kind: coded_shuffle, code: linear, redundancy: 2}}
      - {name: gradient code, strategy: {kind: gradient_coding, stragglers: 1}}
    cluster:
      - {name: fast switch}
      - name: slow uplinks                # a relay on a fast host copies the multicasts
        topology: {kind: star, bandwidth: 100 Mbit/s, uplink: 1 Mbit/s, latency: 200 us, multicast: relay}
        hosts: {kinds: [{count: 1, role: relay, uplink: 1 Gbit/s, downlink: 1 Gbit/s}]}
      - {name: straggler, compute: {kind: fixed_slow_set, time: 100 ms, rows: 16, delay: 500 ms, ranks: [0]}}
