"""Settings for how messages share a network: the timing model, TCP corrections and per-message overhead.

This module does not depend on the simulator. The settings form the `network` section of a scenario.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated, Any, Final, Literal

from pydantic import BeforeValidator, Field, model_validator

from psgdsim.base.errors import format_value, name_hint
from psgdsim.base.parts.settings import Section, Share
from psgdsim.base.units import SIZE, Duration, Size


def _parse_nbytes(value: object) -> object:
    """Parse a size string into bytes; a plain number is already in bytes, as in SimGrid."""
    return SIZE.parse(value) if isinstance(value, str) else value


def _parse_cross_traffic(value: object) -> object:
    """Convert an on/off value to a coefficient; true and 1 mean SimGrid's 5 %."""
    if isinstance(value, bool) or value in (0, 1):
        return ACK_SHARE if value else 0.0
    return value


ACK_SHARE: Final = 0.05
"""The fraction of a flow's rate that acknowledgements use on the reverse route, as in SimGrid."""

INITIAL_SEGMENTS: Final = 10
"""The initial congestion window in segments (RFC 6928)."""

IDLE_TIMEOUT: Final = 0.2
"""Linux's minimum timeout [s]: a connection restarts after being idle this long plus one round trip."""

LINUX_WINDOW: Final = 3 * 2**20
"""The largest window with the Linux defaults [byte]."""

ETHERNET_MTU: Final = 1500.0
"""The default packet size [byte]."""

TCP_HEADER_NBYTES: Final = 52
"""The headers of a packet: IP, TCP and TCP timestamps [byte]."""

ETHERNET_OVERHEAD: Final = 14
"""The Ethernet overhead per packet [byte]."""

_Bytes = Annotated[float, BeforeValidator(_parse_nbytes)]


class TcpModel(Section):
    """TCP's corrections to max-min fair sharing.

    The first five settings have the same meaning as in SimGrid. `window`, `streams`, `slow_start` and `mtu` describe
    real connections and replace some of the others.

    Unless `fair` is set, flows share a link in inverse proportion to a penalty that represents the round-trip time: the
    sum of the physical latencies of the route plus `weight_s / bandwidth` of each link. (A route without any
    latency has the penalty 1, as in SimGrid.)

    Sources: Velho, Legrand, "Accuracy study and improvement of network simulation in the SimGrid framework",
    SIMUTools 2009; Velho et al., "On the validity of flow-level TCP network models", ACM TOMACS 23(4), 2013.

    Attributes:
        bandwidth_factor: payload per byte on the wire; scales the rate that sharing grants, even if the window limits
            it.
        latency_factor: scales the latency of a route, to approximate TCP's slow start.
        weight_s: unfairness between short and long routes [byte].
        gamma: the largest window [byte]: a rate is at most `gamma / (2 * physical latency)`; null for no limit.
        cross_traffic: the fraction of the rate that acknowledgements use on the reverse route; true for 0.05.
        window: the maximum data in flight per stream, and thus per round trip [byte]; replaces `gamma`. The window is 3
            MiB with the Linux defaults: half of the 6 MiB in `tcp_rmem`.
        streams: the number of parallel connections that carry each message.
        slow_start: whether an idle connection restarts with a window of 10 segments that doubles every round trip;
            replaces `latency_factor`.
        mtu: the packet size [byte], including 52 bytes of headers; Ethernet adds 14 more. Replaces `bandwidth_factor`.
        pause_every: the amount of data after which the sender waits one round trip for the receiver, as in Gloo's
            collectives [byte].
        chunks_in_flight: for rings with `chunk`: the number of chunks per channel that go through all phases of the
            ring before the next chunks start. NCCL has 2 of 1 MiB, half of a 4 MiB buffer (`runRing` in NCCL's
            all_reduce.h, and `ALLREDUCE_CHUNKSTEPS`), so a latency above the time of one chunk limits NCCL.
        fair: whether flows get equal shares of a link, whatever their round trips.
    """

    bandwidth_factor: Share = Field(default=1.0, description="payload per byte on the wire")
    latency_factor: Annotated[float, Field(ge=0)] = Field(default=1.0, description="scales latency, for slow start")
    weight_s: Annotated[_Bytes, Field(ge=0)] = Field(
        default=0.0, description="unfairness between short and long routes [byte]"
    )
    gamma: Annotated[_Bytes, Field(gt=0)] | None = Field(
        default=None, description="the largest window [byte]; null for none"
    )
    cross_traffic: Annotated[float, BeforeValidator(_parse_cross_traffic), Field(ge=0, lt=1)] = Field(
        default=0.0,
        description="fraction of the rate that acknowledgements use on the reverse route; true for 0.05",
    )
    window: Annotated[_Bytes, Field(gt=0)] | None = Field(
        default=None, description="maximum data in flight per stream, and thus per round trip [byte]"
    )
    streams: Annotated[int, Field(ge=1, le=1024)] = Field(
        default=1, description="parallel connections that carry each message"
    )
    slow_start: bool = Field(default=False, description="whether idle connections begin with a small window")
    mtu: Annotated[_Bytes, Field(ge=576, le=65535)] | None = Field(
        default=None, description="the size of packets, headers included [byte]"
    )
    pause_every: Annotated[_Bytes, Field(gt=0)] | None = Field(
        default=None, description="data after which the sender waits one round trip for the receiver [byte]"
    )
    chunks_in_flight: Annotated[int, Field(ge=1)] | None = Field(
        default=None, description="for rings with chunk: chunks per channel that circle the ring before the next start"
    )
    fair: bool = Field(default=False, description="whether flows share a link equally, and not by their round trips")

    @property
    def largest_window(self) -> float | None:
        """The maximum data in flight between two hosts [byte]; None if there is no limit."""
        return self.gamma if self.window is None else self.window * self.streams

    @property
    def first_window(self) -> float:
        """The initial window of an idle connection, summed over all streams [byte]."""
        return INITIAL_SEGMENTS * ((self.mtu or ETHERNET_MTU) - TCP_HEADER_NBYTES) * self.streams

    @property
    def goodput(self) -> float:
        """Payload per byte on the wire."""
        if self.mtu is None:
            return self.bandwidth_factor
        return (self.mtu - TCP_HEADER_NBYTES) / (self.mtu + ETHERNET_OVERHEAD)

    @model_validator(mode="after")
    def _check_exclusive_keys(self) -> TcpModel:
        for new, old in (("window", "gamma"), ("slow_start", "latency_factor"), ("mtu", "bandwidth_factor")):
            value = getattr(self, old)
            if getattr(self, new) and value != type(self).model_fields[old].default:
                raise ValueError(
                    f"{new}: expected no {old} beside it, as both set the same thing; got {old}: {value:g}"
                )
        if self.streams > 1 and self.window is None and not self.slow_start:
            raise ValueError(f"streams: expected window or slow_start beside it; got {self.streams} alone")
        return self


TCP_PRESETS: Final[Mapping[str, TcpModel | None]] = {
    "none": None,
    "unlimited": None,
    "cm02": TcpModel(gamma=4194304, cross_traffic=ACK_SHARE),
    "lv08": TcpModel(
        bandwidth_factor=0.97,
        latency_factor=13.01,
        weight_s=20537,
        gamma=4194304,
        cross_traffic=ACK_SHARE,
    ),
    "warm": TcpModel(window=LINUX_WINDOW, mtu=ETHERNET_MTU, fair=True),
    "linux": TcpModel(window=LINUX_WINDOW, slow_start=True, mtu=ETHERNET_MTU),
    "nccl": TcpModel(window=LINUX_WINDOW, slow_start=True, mtu=ETHERNET_MTU, streams=16, chunks_in_flight=2),
    "gloo": TcpModel(window=LINUX_WINDOW, slow_start=True, mtu=ETHERNET_MTU, pause_every=2.7 * 2**20),
}
"""The TCP presets by name.

`cm02` (Casanova, Marchal, RR-LIP 2002-40) and `lv08` are SimGrid's models; LV08 is SimGrid's default. `linux` has the
Linux defaults, and `nccl` and `gloo` add the behaviour of those libraries' collectives. `warm` is psgdsim's real
mode, which keeps its connections from falling idle. `unlimited` is `none`.
"""


_TCP_NAMES: Final = ("auto", *TCP_PRESETS)


def ramp_up_window(nbits: float, rate: float, round_trip: float, window: float) -> tuple[float, float]:
    """Return the time that a message loses while limited by the window [s], and the final window [bit].

    Each window is sent at the full `rate` [bit/s]. The acknowledgements arrive one round trip after sending began, and
    double the window.
    """
    lost = 0.0
    while window < min(rate * round_trip, nbits):
        lost += round_trip - window / rate
        nbits -= window
        window *= 2
    return lost, window


def _parse_tcp(value: object) -> object:
    """Validate a mapping as settings and anything else as a preset name, so that errors mention only that form."""
    if isinstance(value, Mapping):
        return TcpModel.model_validate(value)
    if isinstance(value, TcpModel) or (isinstance(value, str) and value in _TCP_NAMES):
        return value
    raise ValueError(
        f"expected auto, none, warm, linux, nccl, gloo, cm02, lv08, unlimited or a mapping such as {{window: 3 MiB}}; "
        f"got {format_value(value)}; {name_hint(value, _TCP_NAMES)}"
    )


class MessageOverhead(Section):
    """The fixed overhead of each message.

    Attributes:
        nbytes: headers that the network adds to each message; carried by links, but not counted as sent by a
            rank.
        cpu: the CPU time that a message costs the sender before departure, and the receiver after arrival: `o` of
            LogGP (Alexandrov et al., SPAA 1995).
    """

    nbytes: Size = Field(default="0 B", description="headers added to each message")
    cpu: Duration = Field(default="0 s", description="CPU time per message, at both the sender and the receiver")


class NetworkModel(Section):
    """How messages share the network.

    - `fluid`: messages are flows that share every link max-min fairly.
    - `fifo`: a link carries one whole message at a time (store and forward).
    - `ideal`: a message takes latency + size / bandwidth, regardless of other traffic.

    Attributes:
        model: one of the models above.
        tcp: corrections for TCP: `auto`, a name in `TCP_PRESETS`, or the settings of a `TcpModel`; needs `fluid`.
        replies: whether a server that is not in lock step with its workers sends them one message at a time.
        message_overhead: the fixed overhead of each message.
        burst: the amount of one message that a host sends in a row, so that the host's simultaneous messages end this
            far apart; needs `fluid`.
        send_buffer: the largest message that a sender leaves to the socket, instead of waiting for delivery.
    """

    model: Literal["fluid", "fifo", "ideal"] = Field(
        default="fluid",
        description="fluid: max-min fair flows; fifo: whole messages, one after the other; ideal: no contention",
    )
    tcp: Annotated[
        Literal["auto", "none", "unlimited", "warm", "linux", "nccl", "gloo", "cm02", "lv08"] | TcpModel,
        BeforeValidator(_parse_tcp),
    ] = Field(
        default="auto",
        description="TCP's corrections to fair sharing: a preset (warm, linux, nccl, gloo, cm02, lv08), settings or "
        "none; auto is the preset of what carries the messages",
    )
    replies: Literal["in_turn", "together"] = Field(
        default="in_turn",
        description="how a server that is not in lock step sends to its workers, in both modes: one message at a time, "
        "or all at once",
    )
    message_overhead: MessageOverhead = Field(
        default=MessageOverhead(), description="the fixed overhead of each message"
    )
    burst: Annotated[Size, Field(gt=0)] | None = Field(
        default=None,
        description="what a host sends of one message in a row, so that simultaneous ones end in turn; null: together",
    )
    send_buffer: Annotated[Size, Field(gt=0)] | None = Field(
        default=None, description="the largest message whose sender does not wait for its arrival; null for none"
    )

    @property
    def has_queues(self) -> bool:
        """Whether messages wait for each other, on a link, in a socket or for a CPU, so that the order matters."""
        return self.model == "fifo" or bool(self.message_overhead.cpu or self.burst or self.send_buffer)

    @property
    def tcp_model(self) -> TcpModel | None:
        """The TCP corrections, with a preset name resolved; None for plain max-min fairness.

        `auto` is taken for psgdsim's own sockets; `Experiment.network` knows what else carries the messages.
        """
        if self.tcp == "auto":
            return TCP_PRESETS["warm"] if self.model == "fluid" else None
        return self.tcp if isinstance(self.tcp, TcpModel) else TCP_PRESETS[self.tcp]

    @property
    def has_slow_start(self) -> bool:
        """Whether the time of a message depends on how long its connection was idle."""
        return self.tcp_model is not None and self.tcp_model.slow_start

    def for_ring(self, *, has_tcp: bool) -> NetworkModel:
        """Return the settings for a ring, without `tcp` if none of the ring's connections uses TCP."""
        return self if has_tcp or self.tcp_model is None else self.model_copy(update={"tcp": "none"})

    def num_laps(self, part: float, chunk: float) -> float:
        """Return how many times in a row a ring runs through all phases, given the sizes of a part and a chunk."""
        limit = self.tcp_model and self.tcp_model.chunks_in_flight
        return max(1.0, part / (limit * chunk)) if limit else 1.0

    @model_validator(mode="after")
    def _check_fluid_only_keys(self) -> NetworkModel:
        if self.model != "fluid" and self.tcp_model is not None:
            raise ValueError(f"tcp: expected none with model {self.model}, because it only applies to the fluid model")
        if self.model != "fluid" and self.burst is not None:
            raise ValueError(f"burst: expected null with model {self.model}; it only applies to the fluid model")
        return self


def staggered_receivers(src: int, dsts: Iterable[int]) -> list[int]:
    """Return the receivers of a multicast from the sender's next rank on, so that not all senders begin with rank 0.

    Example:
        >>> staggered_receivers(2, [0, 1, 3])
        [3, 0, 1]
    """
    return sorted(dsts, key=lambda dst: (dst < src, dst))


def tcp_model(tcp: str | Mapping[str, Any] | TcpModel | None) -> TcpModel | None:
    """Return the TCP corrections for a `tcp` value as written in a scenario.

    Args:
        tcp: a preset's name, settings of a `TcpModel`, or None for plain fairness.

    Raises:
        ValidationError: the value is invalid (pydantic's error, a `ValueError`).

    Example:
        >>> tcp_model("lv08").bandwidth_factor, tcp_model("none")
        (0.97, None)
    """
    return NetworkModel(tcp="none" if tcp is None else tcp).tcp_model  # type: ignore[arg-type]
