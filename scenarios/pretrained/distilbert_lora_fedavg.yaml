# Question: can four shops train one text classifier by sharing only LoRA and a head?
# Needs the extra `hugging-face`, and downloads 270 MB. Run it from the root of the repository.
# The customers' requests in requests.csv and their labels were written by a language model. Each shop has its own mix
# of topics.
name: distilbert-lora-fedavg
seed: 1
world_size: 4
model:
  kind: hugging_face
  name: distilbert/distilbert-base-uncased
  lora: {rank: 4, alpha: 16, targets: [q_lin, v_lin]}
data:
  kind: table
  path: scenarios/pretrained/requests.csv
  text: text
  target: topic
  group: shop
  tokenizer: distilbert/distilbert-base-uncased
  length: 32
  partition: {kind: by_group}
batch_size: 8
optimizer: {kind: adamw, learning_rate: 0.001}
strategy: {kind: fedavg, client_fraction: 1.0, local_epochs: 1}
topology: {kind: star, bandwidth: 20 Mbit/s, latency: 20 ms}
compute: {kind: constant, time: 50 ms}
max_steps: 8
evaluate: {every: 2 steps, at_start: true, keep_best: test_loss}
