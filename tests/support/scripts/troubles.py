"""A script without an optimizer, whose second rank does something wrong in the third step."""

import os
import subprocess
import sys
import time

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
print("processes", os.getpid(), child.pid)
weight = torch.ones(4, requires_grad=True)
TROUBLES = {
    "error": [].pop,
    "crash": os.abort,
    "any source": lambda: dist.recv(weight.grad),
    "polling": lambda: dist.irecv(weight.grad, 0).is_completed(),
    "hang": lambda: print("hanging") or time.sleep(600),
}
for step in range(1, 9):
    weight.square().sum().backward()
    dist.all_reduce(weight.grad)
    if step == 3 and dist.get_rank() == 1:
        TROUBLES[sys.argv[1]]()
