# Question: do psgdsim and `transformers` give the same loss for distilgpt2?
# Source: the weights of distilbert/distilgpt2 on Hugging Face, loaded into psgdsim's own transformer.
# Needs the extra `hugging-face`. Results: docs/evidence/learning.md.
name: distilgpt2
seed: 1
world_size: 1
model: {kind: transformer, width: 768, depth: 6, heads: 12, biases: true, weights: "hf://distilbert/distilgpt2"}
data: {kind: text, tokenizer: distilbert/distilgpt2, context: 128}   # the built-in short stories
batch_size: 1
optimizer: {kind: sgd, learning_rate: 0.001}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 100 Mbit/s, latency: 1 ms}
max_steps: 0   # only evaluates
evaluate: {max_rows: 4}
