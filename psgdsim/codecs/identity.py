"""The identity codec: the uncompressed baseline for all other codecs."""

from __future__ import annotations

import dataclasses

from psgdsim.base.parts.aliases import also_called
from psgdsim.codecs.base import Codec, register_codec, stateless


@register_codec("identity")
@also_called("none plain uncompressed no_compression dense")
def identity() -> Codec:
    """Send every value unchanged.

    Wire size: the update itself, 32 bits per float32 value.

    Returns:
        A summable codec.
    """
    codec = stateless(lambda update, _key: update, lambda payload, _like: payload, is_summable=True)
    return dataclasses.replace(codec, is_identity=True).declaring(suits_state=True)
