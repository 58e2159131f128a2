"""real.control.messages and real.control.envelope: messages come back, and nothing but messages does."""

from __future__ import annotations

import contextlib

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from psgdsim.base.errors import ProtocolError
from psgdsim.base.io.row_file import RowLink
from psgdsim.core.views.protocol import MembershipRequest, View
from psgdsim.real.control import envelope, messages
from psgdsim.real.control.emulation import SendStarted

MESSAGES = [
    messages.Hello("0.1.0", 123, 4567, "here"),
    messages.Hello("0.1.0", 123, 4567, "here", site="north"),
    messages.Refused("no"),
    messages.SiteRequest("outline", 1, "north", "name: x", 10.0),
    messages.QuorumQuery(MembershipRequest("regroup", 1, 3, 0.5, (2,))),
    messages.QuorumReply("regroup", 1, 0.5, View(2, (0, 1), 3, ((0, 1),))),
    messages.Welcome(1, 2, "name: x", "x", [("127.0.0.1", 1), ("::1", 2)], "ab", 2**30, 10.0),
    messages.PeerUnreachable(1, "no answer"),
    messages.ConnectToPeer(2),
    messages.ConnectToPeer(2, 1),
    messages.ProcessReady("cpu 0123"),
    messages.StartTraining(),
    messages.BarrierReached(3, 0.25),
    messages.BarrierReached(3, 0.25, True),
    messages.EvalRequest(3),
    messages.EvalResult(3, [{"train_loss": 0.5, "test_accuracy": None}]),
    messages.EvalResult(3, [], 0.25),
    messages.RankLost(3, "it crashed"),
    messages.Spare(),
    messages.Ticket("run", 60.0, 1),
    messages.TimeUp(),
    messages.StepPassed(7),
    messages.LastStep(8),
    messages.EndInPause(8, 2.5),
    messages.StopTraining(),
    messages.SaveRequest(12),
    messages.ResumeAfterBarrier(3, True, 0.125),
    messages.ServerStepEnded(3, True),
    messages.HoldClock(),
    messages.ReleaseClock(0.25),
    messages.ProgramFinished(1.5),
    messages.ProgramFinished(1.5, {2: "it sent no heartbeat"}),
    messages.CollectResults(),
    messages.DataPart("report", b"\x00\xff", True),
    messages.ArrayRequest("rank", ["ab", "cd"]),
    messages.StateRestored(),
    messages.NewRows([{"step": 1, "loss": 0.5}]),
    messages.EvaluationsStored(40),
    messages.RowsStored(RowLink(40, 7, 256)),
    messages.InputDigests({"plugin mine": {"mine.py": "ab"}}),
    messages.RelayReport({0: 10, 3: 7}),
    messages.ProcessFailed("step 3", "ValueError: x", 2),
    messages.AbortRun("rank 1 is gone", True),
    messages.EmulationMessage(SendStarted(3, (1, 2), 4096, is_group=True), 1.5),
    messages.Shutdown(),
    messages.Heartbeat(3, 0.5, None, 100),
]


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_control_messages_round_trip(message):
    data = envelope.encode(message)
    assert envelope.parse_length(data[:4]) == len(data) - 4
    assert envelope.decode(data[4:]) == message


def test_every_kind_of_message_is_tried():
    assert {type(message) for message in MESSAGES} == set(messages.AnyMessage.__args__)


@pytest.mark.parametrize("length", [0, 2**20 + 1, 2**32 - 1])
def test_lengths_out_of_bounds_are_refused(length):
    with pytest.raises(ProtocolError, match=f"control message of {length} bytes"):
        envelope.parse_length(length.to_bytes(4, "little"))


def test_messages_over_the_limit_are_not_sent():
    with pytest.raises(ProtocolError, match=r"Refused of 1048\d+ bytes"):
        envelope.encode(messages.Refused("x" * 2**20))


@pytest.mark.parametrize(
    "body",
    [
        msgspec.msgpack.encode({"type": "StartTraining", "extra": 1}),
        msgspec.msgpack.encode({"type": "Nothing"}),
        msgspec.msgpack.encode({"type": "BarrierReached", "step": "three", "time": 0.0}),
        msgspec.msgpack.encode([1, 2]),
        b"\xdf\xff\xff\xff\xff",
        b"\x91" * 100_000,
        b"\x80\x04\x95pickle",
    ],
    ids=["extra field", "unknown", "wrong type", "list", "map that lies", "deep", "pickle"],
)
def test_malformed_control_message_is_refused(body):
    with pytest.raises(ProtocolError, match="control message"):
        envelope.decode(body)


@given(st.binary(max_size=200))
def test_noise_is_refused_or_a_message(body):
    with contextlib.suppress(ProtocolError):
        assert isinstance(envelope.decode(body), messages.ControlMessage)


@given(st.integers(0, 3 * messages.PART_NBYTES + 5))
def test_parts_make_up_the_whole(size):
    data = bytes(size)
    parts = messages.split_into_parts("report", data)
    assert b"".join(part.data for part in parts) == data
    assert [part.is_last for part in parts] == [False] * (len(parts) - 1) + [True]
    assert all(len(envelope.encode(part)) <= envelope.MAX_MESSAGE_NBYTES for part in parts)
