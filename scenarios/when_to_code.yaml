# Question: does a code reach 90 % accuracy sooner than backup workers, asynchronous SGD or an 8-bit codec?
# See: on slow uplinks, a linear code is the fastest exact method, but the codec beats it. Against random stragglers,
# backup workers and asynchronous SGD beat a gradient code. It leads only if the stragglers have classes of their own.
# notebooks/coding.ipynb runs this sweep with several seeds.
name: when-to-code
seed: 1
world_size: 9
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits}
global_batch_size: 144
optimizer: {kind: sgd, learning_rate: 0.4}   # the best of 0.2, 0.4 and 0.8
strategy: {kind: all_reduce, algorithm: broadcast}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 200 us}
compute: {kind: shifted_exponential, shift: 95 ms, mean: 5 ms, rows: 16}
target_accuracy: 0.9
max_steps: 150
evaluate: {every: 1 step}
trace: steps
sweep:
  settings:
    method:
      - {name: broadcast}
      - {name: 8 bits, codec: {kind: block_quantize, bits: 8}}
      - {name: backup workers, strategy: {kind: parameter_server, sync: backup, backup: 2}}
      - {name: ASGD, strategy: {kind: asgd}, optimizer.learning_rate: 0.05}
      - {name: gradient code, strategy: {kind: gradient_coding, stragglers: 2}}
      - {name: linear code, strategy: {kind: coded_shuffle, code: linear, redundancy: 3}}
    cluster:
      - name: slow uplinks                # a relay on a fast host copies the multicasts
        topology: {kind: star, bandwidth: 100 Mbit/s, uplink: 1 Mbit/s, latency: 200 us, multicast: relay}
        hosts: {kinds: [{count: 1, role: relay, uplink: 1 Gbit/s, downlink: 1 Gbit/s}]}
      - name: random stragglers
        compute: {kind: bernoulli_slowdown, time: 100 ms, rows: 16, delay: 2 s, probability: 0.1}
      - name: stragglers with own classes
        compute: {kind: fixed_slow_set, time: 100 ms, rows: 16, delay: 2 s, ranks: [0, 1]}
        data.partition: {kind: label_shards, shards_per_block: 1}
