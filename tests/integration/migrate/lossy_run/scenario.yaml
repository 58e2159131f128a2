name: old
seed: 0
world_size: 2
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
  kind: parameter_server
  sync: async
  on_peer_loss: fail
  k: null
  backup: null
  staleness_bound: null
  cached_reads: false
  delay_compensation: null
  servers: 1
  downlink: null
  delay_threshold: null
  interrupt: false
  aggregation: null
  accumulation: 1
codec:
  kind: identity
topology:
  kind: star
  bandwidth: 1 Gbit/s
  latency: 10 ms
  multicast: unicast
  uplink: null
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
  tcp:
    bandwidth_factor: 1.0
    latency_factor: 1.0
    weight_s: 0.0
    gamma: null
    cross_traffic: 0.0
    window: null
    streams: 1
    slow_start: false
    mtu: 9000.0
    pause_every: null
    chunks_in_flight: null
  message_overhead:
    nbytes: 0 B
    cpu: 0 s
  burst: null
  send_buffer: null
changes:
- kind: loss
  probability: 0.001
  links: '*.up'
  segment: 1.46 kB
  timeout: 200 ms
- kind: loss
  probability: 1e-05
  links: '*.down'
  segment: 1.46 kB
  timeout: 200 ms
faults: []
compute:
  kind: constant
  time: 0 s
  device: null
  rows: null
codec_rate: null
server_rate: null
timed_as:
  parameters: 10000000
  dtype: float32
  layers: null
  width: null
  scale_rank: false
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
  servers: null
  relay: null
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
