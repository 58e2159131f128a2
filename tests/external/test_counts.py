"""Losses that are means over tokens, in PyTorch: any number of workers makes the step of one."""

from __future__ import annotations

import pytest
from builders.divided_steps import IN_PYTORCH, ROWS, chat_file, distance, on_chat, one_step

import psgdsim
from psgdsim.errors import PsgdsimError
from psgdsim.models import from_torch

torch = pytest.importorskip("torch")
IN_PARTS = {"strategy": {"kind": "all_reduce", "accumulation": 2}}


def make():
    return torch.nn.Sequential(torch.nn.Embedding(256, 4), torch.nn.Linear(4, 256))


def token_mean(net, batch):
    return torch.nn.functional.cross_entropy(net(batch[0]).transpose(1, 2), batch[1])


def sample_mean(net, batch):
    losses = torch.nn.functional.cross_entropy(net(batch[0]).transpose(1, 2), batch[1], reduction="none")
    return (losses.sum(1) / (batch[1] >= 0).sum(1)).mean()


def count(batch):
    return (batch[1] != -100).sum()


def padded(samples):
    tokens = torch.nn.utils.rnn.pad_sequence(samples, batch_first=True, padding_value=-100)
    return tokens[:, :-1].clamp(min=0), tokens[:, 1:]


SAMPLES = [torch.arange(row, row + (2, 9, 3)[row % 3]) for row in range(3 * ROWS)]


def texts(collate=padded):
    return psgdsim.data.from_torch(torch.utils.data.Subset(SAMPLES, range(3 * ROWS)), test_share=0, collate_fn=collate)


@pytest.mark.parametrize("strategy", [IN_PARTS["strategy"], {"kind": "local_sgd", "period": 1}])
def test_a_module_on_chat_data(strategy, tmp_path):
    assert on_chat(tmp_path, IN_PYTORCH, strategy, 3) < 1e-4


@pytest.mark.parametrize("loss", [token_mean, sample_mean])
def test_custom_chat_loss_is_weighted_by_its_token_or_sample_count(loss, tmp_path):
    data = {"kind": "chat", "path": chat_file(tmp_path, 3 * ROWS), "test_share": 0}
    assert distance(tmp_path, IN_PARTS | {"data": data}, 3, model=from_torch(make, loss=loss)) < 1e-4


@pytest.mark.parametrize("keys", [{"predict": "token"}, {"loss": token_mean, "count": count}], ids=["ours", "count"])
def test_padded_batches(keys, tmp_path):
    assert distance(tmp_path, IN_PARTS, 3, model=from_torch(make, **keys), data=texts()) < 1e-4


def shifted_token_mean(net, batch):
    """The labels are the inputs, as for transformers."""
    return token_mean(net, (batch["tokens"][:, :-1], batch["labels"][:, 1:]))


def unshifted(samples):
    labels = torch.nn.utils.rnn.pad_sequence(samples, batch_first=True, padding_value=-100)
    return {"tokens": labels.clamp(min=0), "labels": labels}


@pytest.mark.parametrize(
    ("loss", "collate"), [(token_mean, padded), (sample_mean, padded), (shifted_token_mean, unshifted)]
)
def test_the_terms_of_an_own_loss_are_found_without_count(loss, collate, tmp_path):
    assert distance(tmp_path, IN_PARTS, 3, model=from_torch(make, loss=loss), data=texts(collate)) < 1e-4


def test_a_loss_whose_terms_no_trial_can_show_needs_count(tmp_path):
    def with_prompt(tokens):
        """A batch of one sample, whose first token is not learnt."""
        return tokens[None], tokens[None].index_fill(1, torch.tensor(0), -100)

    data = psgdsim.data.from_torch(lambda rank: [with_prompt(sample) for sample in SAMPLES[rank::2]])
    with pytest.raises(PsgdsimError, match=r"count=lambda batch: \(batch\[1\] != -100\).sum\(\)"):
        one_step(
            tmp_path,
            {"strategy": "all_reduce", "world_size": 2, "batch_size": 1},
            model=from_torch(make, loss=token_mean),
            data=data,
        )


def test_an_evaluation_is_the_mean_over_all_counted_terms(tmp_path):
    scenario = IN_PARTS | {"world_size": 3, "batch_size": ROWS, "evaluate": {"every": None}}
    run = one_step(tmp_path, scenario, model=from_torch(make, loss=token_mean, count=count), data=texts())
    assert run.summary["final"]["train_loss"] == pytest.approx(token_mean(run.module(), padded(SAMPLES)).item())


def test_a_count_must_count_something(tmp_path):
    model = from_torch(make, loss=token_mean, count=lambda _batch: 0)
    with pytest.raises(PsgdsimError, match="count: expected a number above 0"):
        one_step(tmp_path, IN_PARTS | {"world_size": 1, "batch_size": 2}, model=model, data=texts())
    with pytest.raises(ValueError, match="count: expected loss="):
        from_torch(make, count=count)


def test_labels_that_transformers_would_shift_again_are_refused(tmp_path):
    transformers = pytest.importorskip("transformers")
    config = transformers.GPT2Config(vocab_size=256, n_embd=4, n_layer=1, n_head=1, bos_token_id=0, eos_token_id=0)
    model = from_torch(lambda: transformers.GPT2LMHeadModel(config), loss=lambda net, x: net(x[0], labels=x[1]).loss)
    data = {"kind": "chat", "path": chat_file(tmp_path, 4), "test_share": 0}
    with pytest.raises(PsgdsimError, match="transformers shifts `labels` again"):
        one_step(tmp_path, IN_PARTS | {"data": data, "world_size": 1, "batch_size": 4}, model=model)
