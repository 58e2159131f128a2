name: old
seed: 3
world_size: 4
script: null
model:
  kind: quadratic
  dim: 4
  curvature: 1.0
  optimum: 0.0
  start: 1.0
  noise: 0.0
  weights: null
  trainable: null
  lora: null
  outputs_last: false
  legacy_loading: false
data:
  kind: none
  num_samples: 100000
  partition:
    kind: iid
batch_size: 2
global_batch_size: null
optimizer:
  kind: sgd
  learning_rate: 0.1
  weight_decay: 0.0
  clip_norm: null
  schedule: null
  groups: []
strategy:
  kind: gradient_coding
  stragglers: 1
  code: bernoulli
  code_seed: 0
  copies: null
  accumulation: 1
codec:
  kind: identity
topology:
  kind: star
  bandwidth: null
  latency: 0 s
  multicast: unicast
hosts:
  ranks_per_host: 1
  servers: own
  loopback:
    bandwidth: null
    latency: 0 s
    per_rank: false
  kinds: []
network:
  model: fluid
  tcp: none
  message_overhead:
    nbytes: 0 B
    cpu: 0 s
changes: []
faults: []
compute:
  kind: exponential
  mean: 10 ms
  rows: null
codec_rate: null
server_rate: null
timed_as: null
on_nonfinite: null
epochs: null
max_steps: 2
target_accuracy: null
target: null
max_time: null
evaluate:
  every: 1 epoch
  max_rows: null
  metrics: []
  per_worker: false
  at_start: false
  keep_best: null
checkpoint:
  every: 2 steps
  keep: 2
  restart: true
  write_rate: null
  read_rate: null
execution: batched
trace: steps
plugins: []
sweep: null
real:
  processes: local
  host: 127.0.0.1
  port: 0
  replicas: close
  adopt_every: 100
  collectives: tcp
  max_message: null
  may_differ: []
  heartbeat_timeout: 10 s
  join_timeout: 30 min
  restarts: 0
  startup_time: 0 s
  coordinator_latency: null
  emulate: none
  record: null
