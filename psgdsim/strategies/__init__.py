"""Strategies of parallel SGD: a package for each family, a file for each algorithm.

A registered factory turns the scenario's `strategy` keys into a `Strategy`: one `async def` program per role, and the
declarations of `capabilities`. A driver runs each program with a `Node` and a `Task`. The programs compute updates,
exchange them through the codec, and hand the models to `Node.checkpoint` after each step.

Read `base` first, which defines a strategy, then `sync.all_reduce`. `common` holds the shared building blocks.
"""

from psgdsim.core.postprocessors import Postprocessor, UpdateContext
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Engines, Models, Needs, Recovery, Steps, Updates
from psgdsim.strategies.coded.codes.registry import register_code
from psgdsim.strategies.coded.gradient_coding import gradient_coding
from psgdsim.strategies.coded.shuffle import coded_shuffle
from psgdsim.strategies.common.aggregation import Aggregation, register_aggregation
from psgdsim.strategies.common.attacks import Attack, register_attack
from psgdsim.strategies.common.elastic import RESET, elastic
from psgdsim.strategies.common.own_rounds import OwnRounds
from psgdsim.strategies.common.postprocessing import postprocessed
from psgdsim.strategies.federated.fedavg import fedavg
from psgdsim.strategies.federated.fedbuff import fedasync, fedbuff
from psgdsim.strategies.federated.privacy import Privacy
from psgdsim.strategies.federated.selection import Candidates, ClientSelection, register_client_selection
from psgdsim.strategies.gossip.ad_psgd import ad_psgd
from psgdsim.strategies.gossip.choco import choco_sgd
from psgdsim.strategies.gossip.d_psgd import d_psgd, sgp
from psgdsim.strategies.lazy.lag import lag
from psgdsim.strategies.lazy.laq import laq
from psgdsim.strategies.local.async_diloco import async_diloco
from psgdsim.strategies.local.decoupled_diloco import decoupled_diloco
from psgdsim.strategies.local.demo import demo, sparse_loco
from psgdsim.strategies.local.des_loc import des_loc
from psgdsim.strategies.local.diloco import diloco
from psgdsim.strategies.local.halos import halos
from psgdsim.strategies.local.local_sgd import local_sgd
from psgdsim.strategies.local.no_loco import no_loco
from psgdsim.strategies.local.outer_optimizers import bmuf, slow_mo
from psgdsim.strategies.local.sparta import sparta
from psgdsim.strategies.local.streaming_diloco import streaming_diloco
from psgdsim.strategies.presets import asgd, fast, pa, ssgd
from psgdsim.strategies.server.easgd import easgd
from psgdsim.strategies.server.parameter_server import parameter_server
from psgdsim.strategies.symmetric import Symmetric
from psgdsim.strategies.sync.all_reduce import all_reduce
from psgdsim.strategies.sync.bidirectional import bidirectional
from psgdsim.strategies.sync.marina import marina
from psgdsim.strategies.sync.one_bit_adam import one_bit_adam

__all__ = [
    "RESET",
    "Aggregation",
    "Attack",
    "Candidates",
    "ClientSelection",
    "Engines",
    "Models",
    "Needs",
    "OwnRounds",
    "Postprocessor",
    "Privacy",
    "Recovery",
    "Steps",
    "Strategy",
    "Symmetric",
    "UpdateContext",
    "Updates",
    "ad_psgd",
    "all_reduce",
    "asgd",
    "async_diloco",
    "bidirectional",
    "bmuf",
    "choco_sgd",
    "coded_shuffle",
    "d_psgd",
    "decoupled_diloco",
    "demo",
    "des_loc",
    "diloco",
    "easgd",
    "elastic",
    "fast",
    "fedasync",
    "fedavg",
    "fedbuff",
    "gradient_coding",
    "halos",
    "lag",
    "laq",
    "local_sgd",
    "marina",
    "no_loco",
    "one_bit_adam",
    "pa",
    "parameter_server",
    "postprocessed",
    "register_aggregation",
    "register_attack",
    "register_client_selection",
    "register_code",
    "register_strategy",
    "sgp",
    "slow_mo",
    "sparse_loco",
    "sparta",
    "ssgd",
    "streaming_diloco",
]
