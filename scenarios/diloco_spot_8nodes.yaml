# Question: eight spot machines stall for seconds and vanish for minutes: which period and timeout are best?
# See: with a period of 16 and a timeout of 10 s, the target takes 890 s; a period of 64 is as good, and 4 is slower. A timeout
# of 500 ms evicts machines that only stall (1100 s); one of 2 min waits for those that are gone (1960 s). To compare all:
# psgdsim sweep diloco_spot_8nodes
name: diloco-spot-8-nodes
seed: 1
world_size: 8
model: {kind: softmax_regression}
data: {kind: digits}
batch_size: 8
optimizer: {kind: adam, learning_rate: 0.01}
strategy: {kind: diloco, period: 16, outer_momentum: 0.5, on_peer_loss: drop}
topology: {kind: star, bandwidth: 10 kbit/s, latency: 20 ms}    # as slow for this model as 3 Gbit/s for 800 MB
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
