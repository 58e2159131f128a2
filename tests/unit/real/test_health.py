"""What a real run tells about its ranks while it is under way."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from clusters.quiet_group import group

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
