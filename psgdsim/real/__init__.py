"""Real mode: the same programs as operating-system processes that communicate over TCP.

The `coordinator` starts one `worker` process per rank through `launchers`, and sends each the scenario over a `control`
channel. Workers exchange payloads with each other through `net`, or through torch.distributed (`engine`). They report
step rows, checkpoints and final models to the coordinator. `doctor` checks machines before a run.

Read `coordinator.run` first, then `worker.main`; README.md has the protocols that span modules.
"""
