"""What a real run tells about its ranks while it is under way."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from clusters.quiet_group import group

from psgdsim.real.control.messages import Heartbeat
from psgdsim.real.coordinator import health


def test_health_state_lists_slow_silent_and_lost_ranks(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr(health.time, "perf_counter", lambda: now)
    ranks = group(5).membership
    for member in ranks.workers.values():
        member.last_heartbeat = now
    training: Any = SimpleNamespace(evals=[], lead_rank=0)
    known = health.LiveRunStatus(ranks, training, None)
    for rank, member in ranks.workers.items():
        seconds = 0.3 if rank == 2 else 0.1
        member.rows = [{"compute_s": 9.0, "encode_s": 0.0}, *[{"compute_s": seconds, "encode_s": 0.02}] * 20]
    assert known.state()["trouble"] == {"2": "2.7 times slower"}  # 0.32 / 0.12
    ranks.workers[1].is_lost = True
    now += 3.0
    for rank in (0, 2, 4):
        ranks.workers[rank].last_heartbeat = now
    assert known.state()["trouble"] == {"1": "lost", "2": "2.7 times slower", "3": "silent for 3 s"}


def test_the_bytes_include_those_of_replaced_processes_and_of_uncounted_steps() -> None:
    ranks = group(2).membership
    for member in ranks.workers.values():
        member.progress = Heartbeat(step=30, nbytes=100)
    ranks.workers[1].nbytes_before = 50
    training: Any = SimpleNamespace(lead_rank=0)
    assert health.LiveRunStatus(ranks, training, None).sent_nbytes == 250
    assert health.LiveRunStatus(ranks, training, None, uncounted_steps=20).sent_nbytes == 750
