"""A script for GPUs with calls that few scripts make. It asserts what a GPU would give, and prints `done`."""

import pickle
import sys

import safetensors.torch
import torch
import torch.distributed as dist
from torch import nn
from torch.distributed import tensor as dtensor

folder, has_values = sys.argv[1], sys.argv[2] == "True"
dist.init_process_group("nccl")
rank = dist.get_rank()
torch.cuda.set_device(rank)

assert isinstance(torch.Generator("cuda"), torch.Generator)
with torch.cuda.Stream() as stream:
    assert stream.query()
noise = dtensor.randn(4, 6, device_mesh=dist.init_device_mesh("cuda", (2,)), placements=[dtensor.Shard(0)])
assert (noise.shape, noise.to_local().shape) == ((4, 6), (2, 6))
half = torch.ones(2, 3, dtype=torch.bfloat16, device="cuda")
assert torch.mm(half, half.T, out_dtype=torch.float32).dtype is torch.float32

net = nn.DataParallel(nn.Sequential(nn.Linear(3, 8), nn.SyncBatchNorm(8), nn.Dropout(0.5)).cuda(), [rank])
optimizer, scaler = torch.optim.SGD(net.parameters(), 0.1), torch.amp.GradScaler()
for batch in torch.utils.data.DataLoader(torch.randn(12, 3), batch_size=4, num_workers=1):
    assert batch.device.type == "cpu"
    outputs = net(batch)
    scaler.scale(outputs.square().mean()).backward()
    scaler.step(optimizer)
    scaler.update()
    optimizer.zero_grad()
assert not has_values or 0 < (outputs == 0).sum() < outputs.numel()
assert type(pickle.loads(pickle.dumps(outputs.argmax().item()))) is int
safetensors.torch.save_file({"weight": net.module[0].weight}, f"{folder}/{rank}.safetensors")
print("done")
