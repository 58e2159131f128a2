"""Pretrained models of Hugging Face's `transformers`, with the adapters of `peft`.

`model` registers the factory. `tasks` infers the task from the data, `loading` loads the checkpoint, and `network`
wraps it for training, with LoRA from `adapters`. `export` saves the tuned model and checks it by loading it again.
`outline` reads only a configuration, for estimates.

Read `model` first.
"""
