"""Lossless compression of another codec's payload."""

from __future__ import annotations

import dataclasses
import importlib.util
import math
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, np
from psgdsim.base.libraries.extras import install_command
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.types import Array, Payload, PyTree
from psgdsim.codecs.base import Codec, register_codec
from psgdsim.codecs.shapes import payload_shapes

_MAX_GROWTH: Final = 4
"""A packed payload is at most `_MAX_GROWTH` times its unpacked size, plus `_SLACK_BYTES`."""

_SLACK_BYTES: Final = 4096
"""The constant term of that bound [byte]."""


@register_codec("compressed")
@also_called("zstd zstandard")
def compressed(codec: Codec, level: Annotated[int, Field(ge=1, le=22)] = 3) -> Codec:
    """Compress the payload of another codec with Zstandard, losslessly.

    Needs the package `zstandard`, which the extra `zstd` has.

    Wire size: one Zstandard frame for all arrays of the payload; the size differs from message to message.

    Source: Collet and Kucherawy, "Zstandard Compression and the 'application/zstd' Media Type", RFC 8878, 2021.

    Args:
        codec: the codec whose payload is compressed.
        level: Zstandard's compression level; higher is slower and smaller.
    """
    if codec.is_on_host:
        raise ValueError(
            "codec: expected one whose payloads have a known size; got one on the host, which can compress "
            "them itself, as with np.frombuffer(zlib.compress(values), np.uint8)"
        )
    if importlib.util.find_spec("zstandard") is None:
        raise ValueError(f"the package zstandard is missing: {install_command('zstd')}")

    def pack(payload: Payload, like: PyTree) -> dict[str, Any]:
        import zstandard

        packed = jax.tree.map(np.asarray, payload if codec.pack is None else codec.pack(payload, like))
        data = b"".join(np.ascontiguousarray(leaf).tobytes() for leaf in jax.tree.leaves(packed))
        frame = zstandard.ZstdCompressor(level=level).compress(data)
        # An empty array of each shape tells the receiver how to split the bytes.
        shapes = jax.tree.map(lambda leaf: np.zeros((0, *leaf.shape), leaf.dtype), packed)
        return {"frame": np.frombuffer(frame, np.uint8), "shapes": shapes}

    def unpack(payload: Payload, like: PyTree) -> Any:
        shapes, frame = _parse_payload(payload)
        sizes = [math.prod(leaf.shape[1:]) * leaf.dtype.itemsize for leaf in jax.tree.leaves(shapes)]
        bound = _SLACK_BYTES + _MAX_GROWTH * sum(map(_nbytes, jax.tree.leaves(payload_shapes(codec, like))))
        data = _decompress(frame, sum(sizes), bound)
        starts = np.cumsum([0, *sizes])
        leaves = [
            np.frombuffer(data, leaf.dtype, offset=start, count=math.prod(leaf.shape[1:])).reshape(leaf.shape[1:])
            for leaf, start in zip(jax.tree.leaves(shapes), starts, strict=False)
        ]
        packed = jax.tree.unflatten(jax.tree.structure(shapes), leaves)
        return packed if codec.unpack is None else codec.unpack(packed, like)

    return dataclasses.replace(
        codec, is_summable=False, is_identity=False, reduction=None, pack=pack, unpack=unpack, is_ragged=True
    )


def _nbytes(leaf: Array) -> int:
    nbytes: int = math.prod(leaf.shape) * leaf.dtype.itemsize
    return nbytes


def _parse_payload(payload: Payload) -> tuple[Any, Any]:
    """Validate a packed payload, and return the shapes and the Zstandard frame."""
    if not isinstance(payload, dict) or set(payload) != {"frame", "shapes"}:
        raise CodecError(f"payload: expected a dict of frame and shapes; got {payload!r:.80}")
    frame, shapes = payload["frame"], payload["shapes"]
    if getattr(frame, "dtype", None) != np.uint8 or frame.ndim != 1:
        raise CodecError(f"frame: expected a vector of bytes; got {frame!r:.80}")
    for leaf in jax.tree.leaves(shapes):
        if not hasattr(leaf, "dtype") or leaf.shape[:1] != (0,):
            raise CodecError(f"shapes: damaged: expected empty arrays; got {leaf!r:.80}")
    return shapes, frame


def _decompress(frame: Any, size: int, bound: int) -> bytes:
    """Decompress a frame of `size` bytes; the size is validated before any memory is allocated."""
    import zstandard

    if size > bound:
        raise CodecError(f"shapes: damaged: they describe {size} bytes; expected at most {bound}")
    data = frame.tobytes()
    try:
        declared = zstandard.frame_content_size(data)
        if declared != size:
            raise CodecError(f"frame: damaged: it holds {declared} bytes; expected {size}")
        content: bytes = zstandard.ZstdDecompressor().decompress(data, max_output_size=size, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise CodecError(f"frame: truncated or damaged: {error}") from None
    if len(content) != size:
        raise CodecError(f"frame: damaged: it holds {len(content)} bytes; expected {size}")
    return content
