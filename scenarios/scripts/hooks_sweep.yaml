# Question: which DDP communication hook suits my script on a slow and a fast network?
# Needs the extra `torch`. The script runs once with each hook, and that run is then timed on both networks.
# To compare the hooks: psgdsim sweep scenarios/scripts/hooks_sweep.yaml --out runs/hooks
name: hooks
world_size: 4
script: {path: train.py}
batch_size: 256
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
compute: {kind: flops, device: t4}
sweep:
  settings:
    hook:
      - {name: all-reduce, script.args: [--hook, none]}
      - {name: fp16 all-reduce, script.args: [--hook, fp16]}
      - {name: PowerSGD, script.args: [--hook, power_sgd]}
  grid:
    topology.bandwidth: [1 Gbit/s, 100 Gbit/s]
