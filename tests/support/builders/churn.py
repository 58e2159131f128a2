"""What the tests of elastic membership share: the strategies, and one script of faults at fixed steps."""

from __future__ import annotations

from typing import Any

from builders.scenarios import small_scenario, star, with_ideal_costs

STRATEGIES: dict[str, dict[str, Any]] = {
    "all_reduce": {},
    "local_sgd": {"period": 4},
    "slow_mo": {"period": 4, "buffers": "maintain"},
    "bmuf": {"period": 4},
    "diloco": {"period": 4},
    "streaming_diloco": {"period": 4, "fragments": 2},
    "d_psgd": {},
    "sgp": {"tau": 1},
}
PAIRS = {"shard": {"group": 2}, "on_peer_loss": "drop"}
SCRIPT = [
    {"kind": "crash", "rank": 0, "at_step": 3, "restart_at_step": 9},
    {"kind": "join", "rank": 3, "at_step": 5},
    {"kind": "crash", "rank": 2, "at_step": 14},
]


def spec(kind: str, **settings: Any) -> dict[str, Any]:
    return {"kind": kind, "on_peer_loss": "drop", **STRATEGIES[kind], **settings}


def scenario(strategy: dict[str, Any], **changes: Any) -> dict[str, Any]:
    schedule = {"kind": "step_decay", "every_steps": 3, "factor": 0.8}
    base = small_scenario(
        "churn", seed=1, world_size=4, max_steps=16,
        model={"kind": "linear_regression"}, data={"kind": "synthetic_linear", "num_samples": 256, "num_features": 5},
        optimizer={"kind": "momentum", "learning_rate": 0.02, "momentum": 0.5, "schedule": schedule}, strategy=strategy,
        topology=star("1 Mbit/s", "1 ms"), compute={"kind": "constant", "time": "30 ms"}, faults=SCRIPT,
        evaluate={"every": "5 steps"}, execution="exact",
    )  # fmt: skip
    return with_ideal_costs(base | changes)


def views(summary: dict[str, Any]) -> list[tuple[int, list[int]]]:
    return [(view["step"], list(view["members"])) for view in summary["views"]]
