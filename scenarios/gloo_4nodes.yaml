# Question: does a real run on torch.distributed train the same model as a simulation?
# See: yes. The test accuracy is 0.93 in both, and the parameters differ only in their last digits. With --mode real,
# PyTorch's backend gloo sums the gradients, so PyTorch must be installed. On GPUs, use --set real.collectives=nccl.
name: gloo-4-nodes
seed: 1
world_size: 4
model: {kind: mlp, hidden: [128, 128], activation: tanh}
data: {kind: digits, partition: {kind: iid}}
batch_size: 16
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, bucket_size: 32 KiB}
topology: {kind: star, bandwidth: 10 Gbit/s, latency: 20 us}
compute: {kind: constant, time: 1 ms, rows: 16}
real: {collectives: gloo}                      # a simulation ignores it
epochs: 5
evaluate: {every: 1 epoch}
