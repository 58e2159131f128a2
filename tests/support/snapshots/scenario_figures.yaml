# The figures in the `# See:` lines of scenarios/, and the runs that they come from: scenario -> run -> figures.
# scenario_figures.py explains the notation.
ad_psgd_8nodes:
  "": steps=150 accuracy=0.94
  "compute.delay=0 s": steps=150 accuracy=0.94
  "strategy={kind: d_psgd, graph: ring}": steps=42 accuracy=0.92
  "strategy={kind: all_reduce, algorithm: ring}": steps=36 accuracy=0.89
all_reduce_16nodes:
  "max_steps=2": extra_ms=0.55
  "max_steps=2; strategy.algorithm=halving_doubling": extra_ms=0.56
  "max_steps=2; strategy.algorithm=tree": extra_ms=1.10
  "max_steps=2; strategy.algorithm=ring": extra_ms=1.67
  "max_steps=2; model.hidden=[512, 512]": extra_ms=4.2
  "max_steps=2; model.hidden=[512, 512]; strategy.algorithm=halving_doubling": extra_ms=2.3
  "max_steps=2; model.hidden=[512, 512]; strategy.algorithm=ring": extra_ms=3.4
async_8nodes:
  "": s=1.36 staleness=6.9 max_staleness=28
  "compute.delay=0 s": s=1.23
  "strategy.sync=bsp": s=4.86
  "strategy.sync=bsp; compute.delay=0 s": s=1.90
backup_16nodes:
  "": s=8.1 MB=410 accuracy=0.95
  "strategy={kind: parameter_server}": s=23.0 MB=375 accuracy=0.95
  "strategy.backup=4": s=7.3 MB=462 accuracy=0.95
byzantine_9nodes_sweep:
  "": accuracy<0.2
  "row 2": accuracy>0.85
ccdc_8nodes:
  "": gradients=8.0 accuracy=0.84
  "strategy={kind: all_reduce, algorithm: ring}": gradients=14 accuracy=0.84
  derived: 7 times the computation
ccdc_8nodes_sweep:
  "": accuracy=0.95
  derived: 7/24
ccdc_speedup:
  "": ms=103
  "row 21": ms=301
  "row 22": ms=603
  "row 2": ms=1001
  "row 4": ms=1416
checkpoints_4nodes_sweep:
  "": efficiency=0.84
  "checkpoint.every=200 steps": efficiency=0.68
cluster_speedup:
  "": ms=827
  "strategy={kind: ssgd}": ms=1067
  "strategy={kind: all_reduce}; world_size=1": ms=960
codecs_8nodes:
  "": MB=149.9 s=5.6 accuracy=0.94
  "codec={kind: identity}": MB=1173 s=16.3 accuracy=0.94
codecs_8nodes_sweep:
  "": MB~375.4
  "row 25": MB~6.07
  "row 19": steps~42
coded_speedup:
  "": ms=105
  "row 3": ms=605
  "row 5": ms=1045
  "row 10": ms=204
  "row 11": ms=673
  "row 15": ms=209
  "world_size=1": ms=900
diloco_1b_64nodes:
  "max_steps=500": computing=60
  "strategy.period=100; max_steps=100": computing=23
  "strategy={kind: all_reduce}; max_steps=1": computing=0.3
diloco_bandwidth_2nodes:
  "row 1": computing=1.2
  "row 2": computing=54
  "row 3": computing=87
  derived: table 4 of arXiv 2501.18512
diloco_family_8nodes:
  "": s=46 MB=1.1 accuracy>0.9
  "row 3": MB~0.21 accuracy>0.9
  "row 6": MB=0.51 accuracy>0.9
  "row 7": s=22 accuracy>0.9
diloco_gpt_8nodes:
  "max_steps=60": ms=70
  "row 1; max_steps=10": ms~345
diloco_spot_8nodes:
  "": s~890
  "row 4": s~1100
  "row 6": s~1960
double_compression_8nodes:
  "": down~2.5 s~7.9 accuracy=0.96
  "strategy.downlink=null": down=184 s~22.4 accuracy=0.96
easgd_8nodes:
  "": s=2.66 accuracy=0.87
  "compute.delay=0 s": s=2.33
  "strategy.sync=bsp": s=8.81 accuracy=0.89
elastic_hsdp_32gpus:
  "": efficiency=0.86
  "strategy.on_peer_loss=wait": efficiency=0.70
  "strategy.on_peer_loss=fail": efficiency=0.50
f1_20clients:
  "": mean_f1~0.94 worst_f1~0.83
faults_8nodes:
  "": s=2.12
  "faults=[]; changes=[]": s=1.53
  "faults=[]": s=1.72
faults_async_8nodes:
  "": s=1.01 max_staleness=73
  "faults=[]; changes=[]": s=0.89
  "strategy.sync=bsp": s=1.59
fedavg_20clients:
  "": steps~4 MB~4.2 s~4.9
  "strategy.full_batch=true; strategy.local_epochs=1": steps~74 MB~78 s~66
federated_10clients_sweep:
  "": s~100 MB~4.54
  "row 4": s~16.9 MB~0.657
few_bits_5nodes_sweep:
  "": steps~160 MB~98.9
  "row 5": MB~1.39
five_methods:
  "": s~10
  "strategy={kind: diloco, period: 16}; optimizer.learning_rate=0.01": s~3.4
  derived: "0.1"
gloo_4nodes:
  "": accuracy=0.93
gossip_16nodes:
  "": s=3.3 accuracy=0.94
  "strategy={kind: all_reduce, algorithm: ring}": s=23.0 accuracy=0.94
  "strategy={kind: sgp}": s=5.1 accuracy=0.94
gradient_coding_8nodes:
  "": s=1.75
  "strategy={kind: parameter_server}": s=2.61
  "strategy.stragglers=2": s=2.03
lag_8nodes:
  "": up~3.4 accuracy=0.93
  "strategy={kind: parameter_server}": up=6.6 accuracy=0.93
  "strategy.trigger=server": up~0.95 down~0.95
linear_code_9nodes:
  "": ms=617
  "strategy={kind: all_reduce, algorithm: broadcast}": ms=1047
  "strategy={kind: all_reduce}; world_size=1": ms=900
  "strategy={kind: gradient_coding, stragglers: 1, pieces: 3}": ms=761
  "strategy.code=ndc; strategy.assignment=duplicate": ms=610
local_sgd_8nodes:
  "": MB=41 s=10.6 accuracy=0.93
  "strategy={kind: all_reduce}": MB=324 s=42.0 accuracy=0.93
  "data.partition={kind: label_shards}": accuracy=0.89
matrix_code_3nodes:
  "": ms=20
  "strategy=ssgd": ms=110
models_8nodes_sweep:
  "max_steps=2": speedup=1.7
  "row 6; max_steps=2": speedup=4.1
networks_8nodes_sweep:
  "row 1": s~0.34
  "row 3": s~11.3
  "row 6": s~1.4
  "row 9": s~1.9
optimizers_8nodes_sweep:
  "": steps~42 MB~61.8
  "row 9": steps~26
  "row 5": steps~95 MB~18.1
  "row 11": steps~60 MB~8.83
overlap_8nodes:
  "max_steps=2": ms=47
  "max_steps=2; strategy.bucket_size=null": ms=58
  "max_steps=2; strategy.bucket_size=1 MiB": ms=52
  "max_steps=2; strategy={kind: all_reduce, double_buffer: true}": ms=30
plain_8nodes:
  "max_steps=2": gradients=56
  "max_steps=2; topology.multicast=native": gradients=8
power_sgd_8nodes:
  "": MB=22 s=9.1 accuracy=0.96
  "codec={kind: identity}": MB=324 s=11.5 accuracy=0.96
private_700clients_sweep:
  "": steps=52 accuracy=0.90 s=64 MB=18.6
  "row 2": accuracy=0.89 s=63 MB=11.0
ring_8nodes:
  "": gradients=14 s=3.0
  derived: 7/4
ringmaster_16nodes:
  "": loss~0.25
  "strategy={kind: asgd}": loss>0.3
  "strategy={kind: ssgd}": loss~1.7
  "strategy={kind: asgd}; optimizer.learning_rate=0.05": loss~0.25
servers_16nodes:
  "": s=5.5 accuracy=0.96 staleness=3.0
  "strategy.k=16": s=11.6 accuracy=0.93
  "strategy.k=1": s=4.8 staleness=14.9
servers_sharded_16nodes:
  "max_steps=3; strategy.servers=1": ms=48.6
  "max_steps=3": ms=27.5
  "max_steps=3; strategy.servers=16": ms=22.2
  "max_steps=3; strategy.servers=16; hosts.servers=beside": ms=22.1
  "max_steps=3; strategy={kind: all_reduce, algorithm: ring}": ms=27.7
sharded_7b_64gpus_sweep:
  "": s=2.2
  "topology.bottleneck_bandwidth=1 Gbit/s": s=113
slow_mo_8nodes:
  "": accuracy=0.96 MB=41 s=10.6
  "strategy={kind: local_sgd, period: 8}": accuracy=0.93 MB=41 s=10.6
  "strategy={kind: diloco, period: 8}": accuracy=0.96
speedup_64nodes:
  derived: 126 = 2 * (64 - 1)
spot_16nodes_sweep:
  "": efficiency=0.73
  "row 2": efficiency=0.98
  "row 3": efficiency=0.96
ssp_8nodes:
  "": s=4.3 accuracy=0.96
  "strategy.staleness_bound=0": s=8.4 accuracy=0.96
  "strategy={kind: parameter_server, sync: async}": s=3.7 accuracy=0.96
stale_16nodes:
  "": accuracy~0.79 s=1.3 max_staleness=15
  "strategy.delay_compensation=null": accuracy<0.5 s=1.3
  "strategy={kind: parameter_server}": accuracy=0.84 s=2.7
stochastic_coding_8nodes:
  "": s=1.80 accuracy=0.93
  "strategy.code=cyclic_repetition; strategy.copies=null": s=2.35 accuracy=0.94
  "strategy={kind: parameter_server}": s=3.72 accuracy=0.94
  "strategy.copies=1": s=1.25 accuracy=0.94
stragglers_16nodes:
  "": s=18.1 accuracy=0.94
  "strategy={kind: parameter_server, sync: backup, backup: 2}": s=6.3 accuracy=0.94
  "strategy={kind: ad_psgd}": s=6.5 accuracy=0.95
  "strategy={kind: local_sgd, period: 8}": s=14.4 accuracy=0.94
strategies_8nodes_sweep:
  "": s~5.8
  "row 7": s~2.0 MB~11.8
  "row 8": s~3.1 MB~1.7
  "row 9": s~17
top_k_8nodes:
  "": up~2.5 s~22.4 accuracy=0.96
  "codec={kind: identity}": up=184 s=35.5 accuracy=0.96
  "codec={kind: top_k, ratio: 0.01}": accuracy=0.92
topologies_8nodes_sweep:
  "max_steps=2": ms=13.3
  "row 1; max_steps=2": ms=7.2
  "row 2; max_steps=2": ms=7.2
  "row 3; max_steps=2": ms=7.2
  derived: 14 = 2 * (8 - 1)
wan_8nodes:
  "": s=3.1 accuracy=0.88
  "row 1": s=16.6 accuracy=0.88
which_method: {}
which_method_124m: {}
when_to_code:
  derived: ""
