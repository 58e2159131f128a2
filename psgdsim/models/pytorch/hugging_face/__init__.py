"""Pretrained models of Hugging Face's `transformers`, with the adapters of `peft`.

`model` registers the factory. `tasks` infers the task from the data, `loading` loads the checkpoint, and `network`
wraps the module for training, with LoRA from `adapters`. `export` saves, reloads and checks the tuned model.
`outline` reads only a configuration, for estimates.

Read `model` first.
"""
