"""Pretrained models of Hugging Face's `transformers`, with the adapters of `peft`; `model` registers them."""
