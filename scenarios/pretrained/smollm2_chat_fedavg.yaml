# Question: can four help desks teach a chat model their tone without sharing chats?
# Needs the extra `hugging-face`, and downloads 270 MB. Run it from the root of the repository.
# The 40 conversations in help_desks.jsonl are made up, and were written by a language model.
name: smollm2-chat-fedavg
seed: 1
world_size: 4
model: {kind: hugging_face, name: HuggingFaceTB/SmolLM2-135M-Instruct, lora: {rank: 8, alpha: 16}}
data:
  kind: chat
  path: scenarios/pretrained/help_desks.jsonl
  tokenizer: HuggingFaceTB/SmolLM2-135M-Instruct
  test_share: 0.2
  group: client
  partition: {kind: by_group}
batch_size: 2
optimizer: {kind: adamw, learning_rate: 0.003}
strategy: {kind: fedavg, client_fraction: 1.0, local_steps: 3}
topology: {kind: star, bandwidth: 20 Mbit/s, latency: 20 ms}
compute: {kind: constant, time: 200 ms}
max_steps: 4
evaluate: {every: 2 steps, at_start: true, per_worker: true}
