"""Codecs that use PyTorch."""

from __future__ import annotations

import jax
import numpy as np
import pytest
from own_parts.host_codecs import Learned

from psgdsim.codecs import on_host, stateless
from psgdsim.errors import CodecError
from psgdsim.testing import check_codec

torch = pytest.importorskip("torch")

UPDATE = np.linspace(1, 2, 8, dtype=np.float32)


class Repeatable(Learned):
    def __init__(self):
        torch.manual_seed(0)
        super().__init__()
        self.generator = torch.Generator().manual_seed(1)

    def encode(self, update):
        self.kind = update.dtype, update.device, update.shape
        torch.manual_seed(int(torch.randint(1000, (), generator=self.generator)))
        return super().encode(update)


def test_a_module_its_optimizer_and_a_generator_are_state():
    codec, own = on_host(Repeatable, arrays="torch"), Repeatable()
    state = codec.init(UPDATE)
    for step in range(4):
        payload, state = codec.encode(UPDATE, state, jax.random.key(step))
        expected = own.decode(own.encode(torch.tensor(UPDATE)), torch.zeros(8))
        np.testing.assert_array_equal(codec.decode(payload, codec.init(UPDATE), UPDATE)[0], expected)
    check_codec(codec, [UPDATE])


def test_a_compiled_codec_must_not_draw_from_pytorch():
    codec = stateless(lambda update, _key: update * torch.rand(8).numpy(), lambda payload, _like: payload)
    with pytest.raises(CodecError, match="draws from PyTorch's global generator"):
        check_codec(codec, [UPDATE])
