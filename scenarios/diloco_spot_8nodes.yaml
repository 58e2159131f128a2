# Question: which period and timeout suit DiLoCo on machines that stall or vanish?
# See: with a period of 16 local steps and a heartbeat timeout of 10 s, the run reaches its target loss in 890 s. A
# period of 64 is as good, and a period of 4 is slower. A timeout of 500 ms evicts machines that only stall for seconds,
# and the run takes 1100 s. A timeout of 2 min waits for machines that are gone for minutes, and the run takes 1960 s.
# To compare the settings: psgdsim sweep diloco_spot_8nodes
name: diloco-spot-8-nodes
seed: 1
world_size: 8
model: {kind: softmax_regression}
data: {kind: digits}
batch_size: 8
optimizer: {kind: adam, learning_rate: 0.01}
strategy: {kind: diloco, period: 16, outer_momentum: 0.5, on_peer_loss: drop}
topology: {kind: star, bandwidth: 10 kbit/s, latency: 20 ms}    # like 3 Gbit/s for a model of 800 MB
compute: {kind: constant, time: 2 s}
faults:
  - {kind: freeze, mtbf: 3 min, mttr: 2 s}      # each machine stalls now and then
  - {kind: freeze, mtbf: 15 min, for: 3 min}    # or is taken away without notice
real: {heartbeat_timeout: 10 s}
trace: steps
max_steps: 640
target: {metric: test_loss, value: 0.3}
evaluate: {every: 4 steps}
sweep:
  settings:
    - {strategy.period: 4, real.heartbeat_timeout: 500 ms}
    - {strategy.period: 4, real.heartbeat_timeout: 10 s}
    - {strategy.period: 4, real.heartbeat_timeout: 2 min}
    - {strategy.period: 16, real.heartbeat_timeout: 500 ms}
    - {strategy.period: 16, real.heartbeat_timeout: 10 s}
    - {strategy.period: 16, real.heartbeat_timeout: 2 min}
    - {strategy.period: 64, real.heartbeat_timeout: 500 ms}
    - {strategy.period: 64, real.heartbeat_timeout: 10 s}
    - {strategy.period: 64, real.heartbeat_timeout: 2 min}
  seeds: 3
