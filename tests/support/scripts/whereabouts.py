"""Trains for three steps, and prints where it runs. With `crash`, rank 1 then dies and leaves a child behind."""

import json
import os
import signal
import subprocess
import sys

import torch
import torch.distributed as dist

NAMES = ("LOCAL_RANK", "LOCAL_WORLD_SIZE", "GROUP_RANK", "MASTER_ADDR", "GLOO_SOCKET_IFNAME", "COLOR", "SLURM_STEP_ID")

dist.init_process_group("gloo")
listening = subprocess.run(["ss", "-ltnH", "sport != 22"], capture_output=True, text=True, check=True).stdout
addresses = sorted({line.split()[3].rpartition(":")[0] for line in listening.splitlines()})
print("here:", json.dumps({"listening": addresses, **{name: os.environ.get(name) for name in NAMES}}))

weight = torch.ones(1000, requires_grad=True)
for _ in range(3):
    weight.mean().backward()
    dist.all_reduce(weight.grad)
dist.barrier()
if "crash" in sys.argv and dist.get_rank() == 1:
    subprocess.Popen(["sleep", "600"])
    os.kill(os.getpid(), signal.SIGKILL)
dist.barrier()
dist.destroy_process_group()
