"""An ordinary script for torchrun: Llama 3 8B from transformers under HSDP, on random tokens. See `large_script.py`."""

import argparse
import os

import torch
import torch.distributed as dist
from torch.distributed.fsdp import MixedPrecisionPolicy, fully_shard
from transformers import LlamaConfig, LlamaForCausalLM

parser = argparse.ArgumentParser()
parser.add_argument("--layers", type=int, default=32)
parser.add_argument("--sequence", type=int, default=8192)
parser.add_argument("--shards", type=int, default=8)
parser.add_argument("--steps", type=int, default=3)
args = parser.parse_args()

device = "cuda" if torch.cuda.is_available() else "cpu"
dist.init_process_group()
if device == "cuda":
    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
shape = (dist.get_world_size() // args.shards, args.shards)
mesh = dist.init_device_mesh(device, shape, mesh_dim_names=("replicate", "shard"))

config = LlamaConfig(
    vocab_size=128256,
    hidden_size=4096,
    intermediate_size=14336,
    num_hidden_layers=args.layers,
    num_attention_heads=32,
    num_key_value_heads=8,
    max_position_embeddings=args.sequence,
    use_cache=False,
)
model = LlamaForCausalLM(config)
policy = MixedPrecisionPolicy(param_dtype=torch.bfloat16, reduce_dtype=torch.float32)
for module in [model.model.embed_tokens, *model.model.layers, model.lm_head, model]:
    fully_shard(module, mesh=mesh, mp_policy=policy)
optimizer = torch.optim.AdamW(model.parameters(), lr=3e-4)

for step in range(1, args.steps + 1):
    tokens = torch.randint(config.vocab_size, (1, args.sequence), device=device)
    loss = model(input_ids=tokens, labels=tokens).loss
    loss.backward()
    torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    optimizer.step()
    optimizer.zero_grad()
    if dist.get_rank() == 0:
        print(f"step {step}: loss {loss.item():.4f}")
dist.destroy_process_group()
