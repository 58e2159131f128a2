# Question: what does it cost to fine-tune distilgpt2 with LoRA on distant machines?
# Needs the extra `hugging-face`, and downloads 350 MB. Set data.path to train on your own texts.
name: distilgpt2-lora-diloco
seed: 1
world_size: 4
model: {kind: hugging_face, name: distilbert/distilgpt2, lora: {rank: 8, alpha: 16, targets: [c_attn]}}
data: {kind: text, tokenizer: distilbert/distilgpt2, context: 64}
batch_size: 2
optimizer: {kind: adamw, learning_rate: 0.002}
strategy: {kind: diloco, period: 4}
topology: {kind: star, bandwidth: 200 Mbit/s, latency: 20 ms}
compute: {kind: constant, time: 50 ms}
max_steps: 12
evaluate: {every: 4 steps, at_start: true, max_rows: 16}
