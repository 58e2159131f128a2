"""Models from the Hugging Face hub, without its libraries."""

import sys

import pytest

from psgdsim.models import hub


def test_a_model_of_the_hub_names_the_extra_that_is_missing(monkeypatch):
    monkeypatch.setitem(sys.modules, "huggingface_hub", None)
    with pytest.raises(ValueError, match=r"some/model: no such folder, and the hub needs transformers .* install "):
        hub.tokenizer_folder("some/model", "main")
