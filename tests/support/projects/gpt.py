"""A GPT that computes its own loss, with tied weights, random windows, and no decay of vectors."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import Dataset

import psgdsim
from projects import generator


class GPT(nn.Module):
    def __init__(self):
        super().__init__()
        self.wte, self.wpe, self.drop = nn.Embedding(20, 16), nn.Embedding(8, 16), nn.Dropout(0.1)
        self.ln, self.c_attn, self.c_proj = nn.LayerNorm(16), nn.Linear(16, 48, False), nn.Linear(16, 16)
        self.lm_head = nn.Linear(16, 20, bias=False)
        self.wte.weight = self.lm_head.weight

    def forward(self, tokens, targets):
        x = self.drop(self.wte(tokens) + self.wpe(torch.arange(tokens.size(1), device=tokens.device)))
        q, k, v = self.c_attn(self.ln(x)).unflatten(-1, (3, 2, 8)).permute(2, 0, 3, 1, 4)
        y = functional.scaled_dot_product_attention(q, k, v, dropout_p=0.1 * self.training, is_causal=True)
        logits = self.lm_head(x + self.c_proj(y.transpose(1, 2).flatten(2)))
        return logits, functional.cross_entropy(logits.flatten(0, 1), targets.flatten(), ignore_index=-1)


class Windows(Dataset):
    text = torch.randint(20, (300,), generator=generator())

    def __len__(self):
        return 20

    def __getitem__(self, index):
        start = torch.randint(len(self.text) - 9, ())
        return self.text[start : start + 8], self.text[start + 1 : start + 9]


make_net, train, LOADER, CLIP = GPT, Windows(), {}, 1.0
OPTIMIZER = {"kind": "adamw", "learning_rate": 6e-4, "b2": 0.95, "weight_decay": 0.1, "clip_norm": CLIP}
OPTIMIZER |= {"groups": [{"params": "vectors", "weight_decay": 0}]}


def make_optimizer(net):
    matrices, vectors = ([each for each in net.parameters() if (each.dim() > 1) == kind] for kind in (True, False))
    groups = [{"params": matrices, "weight_decay": 0.1}, {"params": vectors, "weight_decay": 0.0}]
    return torch.optim.AdamW(groups, lr=6e-4, betas=(0.9, 0.95))


def backward(net, batch):
    _, loss = net(*batch)
    loss.backward()


# psgdsim
model = psgdsim.models.from_torch(GPT, predict="token", loss=lambda net, batch: net(*batch)[1])
data = psgdsim.data.from_torch(train, train)
