"""The names that several faults or changes of the network share."""

from __future__ import annotations

from typing import Final

from psgdsim.base.parts.aliases import AliasTarget, FamilyAliases, RejectedAlias, int_to_list_alias

FAULT_NAMES: Final = FamilyAliases(
    {
        "dropout client_dropout churn spot": RejectedAlias(
            "workers that come and go crash at random; the strategy needs on_peer_loss: drop",
            "{kind: crash, mtbf: 10 min, mttr: 1 min}",
        ),
    },
    {
        "worker node client": "rank",
        "workers nodes clients": "ranks",
        "time at_time start": "at",
        "step": "at_step",
        "duration": "for",
        "mttf": "mtbf",
        "recovery_time repair_time": "mttr",
        "probability prob p rate": RejectedAlias("random faults have a mean time between them", "mtbf: 10 min"),
        "epoch at_epoch round at_round": RejectedAlias("a fault begins at a time or a step", "at_step: 100"),
        "count fraction num_workers num_clients num_ranks": RejectedAlias(
            "name the workers: a fault has a rank, or a list of ranks"
        ),
    },
    usage_line="faults: [$value]",
)

RANKS_ALIASES: Final[dict[str, AliasTarget]] = {"ranks": int_to_list_alias("ranks"), "rank worker": "ranks"}
"""For a fault that has a list of ranks."""

CHANGE_NAMES: Final = FamilyAliases(
    keys={"duration": "for", "start": "at", "link": "links"}, usage_line="changes: [$value]"
)
