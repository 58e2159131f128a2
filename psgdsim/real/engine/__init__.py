"""Collectives through torch.distributed, for `real.collectives: gloo` and `nccl`; only such a run imports PyTorch.

`worker.engine_node` turns a program's collective into one of `operations`, and schedules the operation. `pool` looks up
the process group of the participating ranks, which `backends` creates. The operation runs in that group's thread
(`groups`), on arrays converted by `tensors`. For NCCL, `order` serialises the collectives of overlapping groups.

Read `operations` first, then `groups`.
"""
