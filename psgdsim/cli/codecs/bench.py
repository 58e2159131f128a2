"""The benchmark behind `psgdsim codecs bench`: size, error and speed of codecs on a Gaussian vector."""

from __future__ import annotations

import math
import timeit
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax, np
from psgdsim.codecs.base import Codec, codecs
from psgdsim.codecs.host import uncompiled
from psgdsim.codecs.purity import check_purity
from psgdsim.core import wire
from psgdsim.scenario import PartSpec, from_dict
from psgdsim.scenario.reading.diagnostics import override_label

NUM_KEYS: Final = 8
"""The number of random keys, and therefore encodings, that results are averaged over."""

REPEATS: Final = 5
"""The number of repetitions of each timing; the shortest is reported."""

MAX_DIM: Final = 2**28

MAX_SHOWN: Final = 3
"""The maximum number of parameters in a label."""

_SCENARIO: Final[dict[str, Any]] = {
    "name": "codec",
    "world_size": 2,
    "model": {"kind": "quadratic", "dim": 2},
    "data": {"kind": "none"},
    "batch_size": 1,
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "strategy": {"kind": "all_reduce", "algorithm": "broadcast"},
    "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 us"},
    "max_steps": 1,
}


@dataclass(frozen=True)
class CodecMeasurement:
    """The benchmark result of one codec.

    Attributes:
        codec: the codec's spec.
        dim: the length of the vector, D.
        bits: the frame size in bits per value.
        error: the root mean square of ||C(x) - x|| / ||x||.
        bias: ||E C(x) - x|| / ||x||, estimated from a few keys.
        encode_time: the time to encode one vector, host-side packing included [s].
        decode_time: the time to decode one vector [s].
        copy_time: the time to copy the vector in memory [s].
    """

    codec: str
    dim: int
    bits: float
    error: float
    bias: float
    encode_time: float
    decode_time: float
    copy_time: float

    @property
    def encode_rate(self) -> float:
        """The encoding throughput in bytes of float32 values per second."""
        return 4 * self.dim / self.encode_time

    @property
    def decode_rate(self) -> float:
        """The decoding throughput in bytes of float32 values per second."""
        return 4 * self.dim / self.decode_time

    @property
    def break_even(self) -> float:
        """The bandwidth below which an encoded message arrives sooner than float32 values [bit/s]; 0 if never."""
        return max(0.0, 32 - self.bits) * self.dim / (self.encode_time + self.decode_time)

    def speedup(self, bandwidth: float) -> float:
        """Return the speed-up of one encoded message over float32 values, on a link of `bandwidth` [bit/s]."""
        coded = self.encode_time + self.bits * self.dim / bandwidth + self.decode_time
        return 32 * self.dim / bandwidth / coded

    def document(self, bandwidth: float) -> dict[str, float | str]:
        """Return the measurement as plain data, for a link with the given bandwidth [bit/s]."""
        return {
            "codec": self.codec,
            "dim": self.dim,
            "bits_per_value": self.bits,
            "relative_error": self.error,
            "relative_bias": self.bias,
            "encode_bytes_per_second": self.encode_rate,
            "decode_bytes_per_second": self.decode_rate,
            "encode_of_copy": self.copy_time / self.encode_time,
            "decode_of_copy": self.copy_time / self.decode_time,
            "link_bit_per_second": bandwidth,
            "speedup_on_link": self.speedup(bandwidth),
            "faster_below_bit_per_second": self.break_even,
        }


def default_specs() -> list[str]:
    """Return the specs of all codecs whose parameters have defaults."""
    return codecs.kinds_with_defaults()


def read_codec(spec: str) -> Codec:
    """Build a codec from a name, or from a spec as written in a scenario, such as `{kind: qsgd, levels: 1}`.

    Raises:
        ScenarioError: there is no such codec.
    """
    codec: Codec = _read_spec(spec).build()
    return codec


def _read_spec(spec: str) -> PartSpec:
    text = spec if spec.lstrip().startswith("{") else f"{{kind: {spec}}}"
    try:
        return from_dict(_SCENARIO, [f"codec={text}"]).codec
    except ScenarioError as error:
        raise ScenarioError(str(error).removeprefix(f"{override_label('codec')}: ")) from None


def label_of(spec: str) -> str:
    """Return a valid spec's label; a bare name gets the first parameters' defaults, which set the wire size.

    Example:
        >>> label_of("top_k"), label_of("{kind: top_k, ratio: 0.1}")
        ('top_k, ratio: 0.01', '{kind: top_k, ratio: 0.1}')
    """
    if spec.lstrip().startswith("{"):
        return spec
    parameters = [item for item in _read_spec(spec).document().items() if item[0] not in ("kind", "seed")]
    numbers = [(name, value) for name, value in parameters if type(value) in (int, float)]
    main = numbers[:MAX_SHOWN] or [(name, value) for name, value in parameters if isinstance(value, str)][:1]
    return ", ".join([spec, *(f"{name}: {value}" for name, value in main)])


def measure_all(specs: Mapping[str, Codec], dim: int) -> Iterator[CodecMeasurement]:
    """Measure each codec, keyed by label, on a vector of `dim` values."""
    if dim > MAX_DIM:
        raise ScenarioError(f"--dim: expected at most {MAX_DIM:,}; got {dim:,}")
    vector = np.random.default_rng(0).standard_normal(dim).astype(np.float32)
    copy_time = _best_time(vector.copy)
    for spec, codec in specs.items():
        yield _measure_codec(spec, codec, _as_matrix(vector) if codec.is_structured else vector, copy_time)


def _as_matrix(vector: np.ndarray) -> np.ndarray:
    """Reshape a vector into the most nearly square matrix, for codecs that depend on shapes."""
    rows = max(divisor for divisor in range(1, math.isqrt(vector.size) + 1) if vector.size % divisor == 0)
    return vector.reshape(rows, -1)


def _measure_codec(spec: str, codec: Codec, vector: np.ndarray, copy_time: float) -> CodecMeasurement:
    update = jax.numpy.asarray(vector)
    check_purity(codec, update)
    prepared: Any = uncompiled if codec.is_on_host else jax.jit
    encode, decode = prepared(codec.encode), prepared(codec.decode)
    wait: Any = jax.block_until_ready
    start = prepared(codec.init)(update)

    def coded(seed: int) -> Any:
        payload, _ = encode(update, start, jax.random.key(seed))
        return wait(payload) if codec.pack is None else codec.pack(trees.to_host(payload), vector)

    def decoded(payload: Any) -> Any:
        received = payload if codec.unpack is None else codec.unpack(payload, vector)
        return wait(decode(received, start, update)[0])

    payloads = [coded(seed) for seed in range(NUM_KEYS)]
    frames = [len(wire.pack(trees.to_host(payload))) for payload in payloads]
    errors = [np.asarray(decoded(payload)) - vector for payload in payloads]
    error, bias = _error_and_bias(errors, vector)
    encode_time = _best_time(lambda: coded(0))
    decode_time = _best_time(lambda: decoded(payloads[0]))
    bits = 8 * sum(frames) / len(frames) / vector.size
    return CodecMeasurement(spec, vector.size, bits, error, bias, encode_time, decode_time, copy_time)


def _error_and_bias(errors: list[np.ndarray], vector: np.ndarray) -> tuple[float, float]:
    """Return the relative error and bias; the squared bias is corrected for sampling noise."""

    def square(values: np.ndarray) -> float:
        return float(np.sum(values.astype(np.float64) ** 2))

    whole = square(vector)
    mean_square = sum(map(square, errors)) / len(errors)
    square_of_mean = square(sum(errors[1:], start=errors[0]) / len(errors))
    by_chance = (mean_square - square_of_mean) / max(1, len(errors) - 1)
    return math.sqrt(mean_square / whole), math.sqrt(max(0.0, square_of_mean - by_chance) / whole)


def _best_time(call: Callable[[], Any]) -> float:
    """Time a call `REPEATS` times and return the shortest duration [s]."""
    return min(timeit.repeat(call, number=1, repeat=REPEATS))
