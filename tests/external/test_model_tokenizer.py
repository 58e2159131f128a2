"""`data.tokenizer: auto` is the tokenizer with which the weights were trained, or else the run is refused."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

import psgdsim
from psgdsim.errors import ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.building.model import load_data
from psgdsim.scenario.building.streams import data_spec

transformers = pytest.importorskip("transformers")
pytest.importorskip("peft")

WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "warm", "cold"]
TABLE = {"kind": "table", "path": "cups.csv", "text": "text", "target": "mood", "length": 4}
CHAT = {"kind": "chat", "path": "cups.csv", "prompt": "text", "completion": "mood"}
BERT = {"kind": "hugging_face", "name": "bert"}
GPT = {"kind": "transformer", "width": 8, "depth": 1}


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("inputs")
    sizes = {"hidden_size": 4, "intermediate_size": 4, "num_hidden_layers": 1, "num_attention_heads": 1}
    transformers.BertForSequenceClassification(transformers.BertConfig(vocab_size=600, **sizes)).save_pretrained(
        folder / "bert"
    )
    for name in ("bert", "adapter"):
        transformers.BertTokenizer(vocab={word: i for i, word in enumerate(WORDS)}).save_pretrained(folder / name)
    (folder / "adapter/adapter_config.json").write_text('{"task_type": "SEQ_2_SEQ_LM"}', encoding="utf-8")
    (folder / "cups.csv").write_text("text,mood\n" + "warm,warm\ncold,cold\n" * 30, encoding="utf-8")
    runs = {"named": ("other", None), "bytes": (None, None), "auto": ("auto", None), "later": ("auto", "named")}
    for name, (tokenizer, weights) in runs.items():
        (folder / name).mkdir()
        (folder / name / "params.npz").touch()
        keys = {"model": GPT | {"weights": weights}, "data": {"kind": "text", "tokenizer": tokenizer}}
        (folder / name / "scenario.yaml").write_text(json.dumps(keys), encoding="utf-8")
    return folder


@pytest.fixture(autouse=True)
def _here(inputs, monkeypatch):
    monkeypatch.chdir(inputs)


@pytest.mark.parametrize(
    ("model", "tokenizer"),
    [
        (BERT, "bert"),
        (BERT | {"weights": "adapter"}, "adapter"),
        (BERT | {"weights": "auto"}, "bert"),
        (BERT | {"weights": "named"}, "other"),
        (BERT | {"weights": "bytes"}, None),
        (GPT, "auto"),
        (GPT | {"weights": "hf://owner/model"}, "owner/model"),
        (GPT | {"weights": "bert"}, "bert"),
        (GPT | {"weights": "bert/model.safetensors"}, "bert"),
        (GPT | {"weights": "later/params.npz"}, "other"),
    ],
)
def test_the_tokenizer_follows_the_weights(tiny, model, tokenizer):
    for data in (TABLE, CHAT, {"kind": "text"}):
        assert data_spec(from_dict(tiny | {"model": model, "data": data})).parameters["tokenizer"] == tokenizer


def test_an_adapter_tells_that_its_model_has_an_encoder():
    assert psgdsim.data.chat("cups.csv", "adapter", prompt="text", completion="mood").load(0).input_shape[-1] == 2


def test_a_data_frame_gets_the_models_tokenizer(tiny, tmp_path):
    frame = pytest.importorskip("pandas").read_csv("cups.csv")
    keys = tiny | {"model": BERT, "data": {"text": "text", "length": 4}, "max_steps": 0}
    run = psgdsim.run(keys, data=(frame[["text"]], frame["mood"]), out=tmp_path / "run")
    data = load_data(psgdsim.scenario.load(run.folder / "scenario.yaml"))
    assert {*map(tuple, data.train_inputs[:].tolist())} == {(2, 5, 3, -1), (2, 6, 3, -1)}


def test_bytes_from_an_object_are_refused(tiny):
    data = psgdsim.data.table("cups.csv", "mood", text="text")
    with pytest.raises(ScenarioError, match=r"bert has 600 tokens, but the data .* holds bytes: pass it tokenizer="):
        psgdsim.run(tiny | {"model": BERT}, data=data)


def test_bytes_for_a_checkpoint_in_an_own_module_are_refused(tiny):
    torch = pytest.importorskip("torch")

    class Classifier(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.bert = transformers.AutoModelForSequenceClassification.from_pretrained(Path("bert"))

        def forward(self, tokens):
            return self.bert(tokens.clamp(min=0).long()).logits

    with pytest.raises(ScenarioError, match=r"data\.tokenizer: bert has 600 tokens, but no tokenizer is known"):
        psgdsim.run(tiny | {"data": TABLE}, model=psgdsim.models.from_torch(Classifier))
