name: local_sgd
seed: 0
world_size: 2
model:
  kind: exact_bowl
data:
  kind: synthetic_classification
  num_samples: 8
  num_features: 2
  num_classes: 2
  separation: 1.0
  num_test_samples: 2
  partition:
    kind: iid
batch_size: 2
global_batch_size: null
optimizer:
  kind: sgd
  learning_rate: 0.5
  weight_decay: 0.0
  clip_norm: null
  schedule: null
strategy:
  kind: local_sgd
  period: 2
  post_local: 0
  buffers: maintain
  algorithm: ring
  group_size: null
  segments: null
codec:
  kind: identity
topology:
  kind: star
  bandwidth: 1 Gbit/s
  latency: 1 ms
  multicast: unicast
hosts:
  ranks_per_host: 1
  servers: own
  loopback:
    bandwidth: null
    latency: 0 s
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
  kind: constant
  time: 0 s
  rows: null
codec_rate: null
server_rate: null
on_nonfinite: null
epochs: null
max_steps: 2
target_accuracy: null
max_time: null
evaluate:
  every: 1 epoch
  max_rows: null
checkpoint: null
execution: batched
trace: null
plugins:
- exact_model
sweep: null
real:
  processes: local
  host: 127.0.0.1
  port: 0
  replicas: close
  adopt_every: 100
  heartbeat_timeout: 10 s
  join_timeout: 30 min
  restarts: 0
  emulate: none
  record: hashes
