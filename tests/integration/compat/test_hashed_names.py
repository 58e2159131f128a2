"""The names of psgdsim that the stored hash of a user's object or of a notebook's part depends on.

If one changes, sweeps repeat their runs, and `resume` warns of code that has not changed. `hashed_names.txt` is from
release 0.20.0. It has names, because the hashes themselves differ between versions of Python. A closure's variables
count in their alphabetical order. A class may move if `content_hash._HASHED_NAMES` has its former module.
"""

import dataclasses
import importlib
from pathlib import Path
from types import FunctionType

import numpy as np
import pytest

import psgdsim
from psgdsim import codecs, data, models
from psgdsim.base.user_code import content_hash


def hashed_names(root):
    names = set()

    def record(value):
        parts = content_hash._object_parts(value)
        if isinstance(value, FunctionType) and value.__globals__.get("__name__", "").startswith("psgdsim"):
            names.add(f"function {value.__qualname__}({', '.join(value.__code__.co_freevars)})")
        elif isinstance(value, type) and value.__module__.startswith("psgdsim"):
            names.add(f"class {'.'.join(parts)}")
        elif type(value).__module__.startswith("psgdsim") and not dataclasses.is_dataclass(value):
            names.add(f"object {type(value).__qualname__}({', '.join(getattr(value, '__dict__', ()))})")
        return parts

    content_hash._hash_object_graph(root, record)
    return names


def public_classes():
    for module in ("errors", *psgdsim._MODULES):
        for name, value in vars(importlib.import_module(f"psgdsim.{module}")).items():
            if isinstance(value, type) and not name.startswith("_"):
                yield value


def built_in_parts():
    for factory in (models.mlp, models.cnn, models.resnet, models.transformer, models.softmax_regression):
        yield factory()
    yield models.linear_regression(), models.binary_linear(), models.quadratic(), models.sized(10**6)
    yield data.digits(), data.mnist(), data.fashion_mnist(), data.cifar10(), data.none()
    yield data.synthetic_classification(), data.synthetic_linear()
    yield data.table("a", target="b"), data.text("a"), data.images("a"), data.chat("a"), models.hugging_face("a")


def wrapped_user_code(torch):
    def user_code(*_):
        pass

    for wrap in (models.from_torch, models.from_flax, models.from_nnx, models.from_equinox, models.from_haiku):
        yield wrap(user_code), wrap(user_code, predict="number"), wrap(user_code, predict="token")
    yield models.from_torch(user_code, loss=user_code, optimizer=lambda _: None, count=user_code)
    yield models.from_torch(user_code, train=user_code, evaluate=user_code)
    yield models.classifier(user_code, user_code), models.in_precision(models.mlp(), "bfloat16")
    samples = torch.utils.data.TensorDataset(torch.ones(4, 1), torch.ones(4))
    for train in (samples, [samples, samples], user_code):
        yield data.from_torch(train, samples)
    yield data.Dataset(*[np.ones((4, 1), np.float32), np.zeros(4, np.int32)] * 2, 2)
    codec = codecs.stateless(user_code, user_code)
    yield codecs.flat(codec), codecs.leafwise(codec), codecs.error_feedback(codec), codecs.on_host(user_code)


@pytest.mark.extra
def test_stored_hashes_keep_their_names():
    torch = pytest.importorskip("torch")
    names = hashed_names([*public_classes(), *built_in_parts(), *wrapped_user_code(torch)])
    stored = Path(__file__).with_name("hashed_names.txt").read_text(encoding="utf-8").splitlines()
    assert sorted(set(stored) - names) == []
