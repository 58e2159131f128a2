"""Strategies of parallel SGD: a package for each family, a file for each algorithm.

Begin with `base`, which defines a strategy, then `sync.all_reduce`.
"""

from psgdsim.core.postprocessors import Postprocessor as Postprocessor
from psgdsim.core.postprocessors import UpdateContext as UpdateContext
from psgdsim.strategies.base import Strategy as Strategy
from psgdsim.strategies.base import register_strategy as register_strategy
from psgdsim.strategies.base import strategies as strategies
from psgdsim.strategies.capabilities import Engines as Engines
from psgdsim.strategies.capabilities import Models as Models
from psgdsim.strategies.capabilities import Needs as Needs
from psgdsim.strategies.capabilities import Recovery as Recovery
from psgdsim.strategies.capabilities import Steps as Steps
from psgdsim.strategies.capabilities import Updates as Updates
from psgdsim.strategies.coded.codes.parts import register_code as register_code
from psgdsim.strategies.coded.gradient_coding import gradient_coding as gradient_coding
from psgdsim.strategies.coded.shuffle import coded_shuffle as coded_shuffle
from psgdsim.strategies.common.aggregation import Aggregation as Aggregation
from psgdsim.strategies.common.aggregation import register_aggregation as register_aggregation
from psgdsim.strategies.common.attacks import Attack as Attack
from psgdsim.strategies.common.attacks import register_attack as register_attack
from psgdsim.strategies.common.elastic import RESET as RESET
from psgdsim.strategies.common.elastic import elastic as elastic
from psgdsim.strategies.common.own_rounds import OwnRounds as OwnRounds
from psgdsim.strategies.common.postprocessing import postprocessed as postprocessed
from psgdsim.strategies.federated.fedavg import fedavg as fedavg
from psgdsim.strategies.federated.fedbuff import fedasync as fedasync
from psgdsim.strategies.federated.fedbuff import fedbuff as fedbuff
from psgdsim.strategies.federated.privacy import Privacy as Privacy
from psgdsim.strategies.federated.selection import Candidates as Candidates
from psgdsim.strategies.federated.selection import ClientSelection as ClientSelection
from psgdsim.strategies.federated.selection import register_client_selection as register_client_selection
from psgdsim.strategies.gossip.ad_psgd import ad_psgd as ad_psgd
from psgdsim.strategies.gossip.choco import choco_sgd as choco_sgd
from psgdsim.strategies.gossip.d_psgd import d_psgd as d_psgd
from psgdsim.strategies.gossip.d_psgd import sgp as sgp
from psgdsim.strategies.lazy.lag import lag as lag
from psgdsim.strategies.lazy.laq import laq as laq
from psgdsim.strategies.local.async_diloco import async_diloco as async_diloco
from psgdsim.strategies.local.decoupled_diloco import decoupled_diloco as decoupled_diloco
from psgdsim.strategies.local.demo import demo as demo
from psgdsim.strategies.local.demo import sparse_loco as sparse_loco
from psgdsim.strategies.local.des_loc import des_loc as des_loc
from psgdsim.strategies.local.diloco import diloco as diloco
from psgdsim.strategies.local.halos import halos as halos
from psgdsim.strategies.local.local_sgd import local_sgd as local_sgd
from psgdsim.strategies.local.no_loco import no_loco as no_loco
from psgdsim.strategies.local.outer_optimizers import bmuf as bmuf
from psgdsim.strategies.local.outer_optimizers import slow_mo as slow_mo
from psgdsim.strategies.local.sparta import sparta as sparta
from psgdsim.strategies.local.streaming_diloco import streaming_diloco as streaming_diloco
from psgdsim.strategies.presets import asgd as asgd
from psgdsim.strategies.presets import fast as fast
from psgdsim.strategies.presets import pa as pa
from psgdsim.strategies.presets import ssgd as ssgd
from psgdsim.strategies.server.easgd import easgd as easgd
from psgdsim.strategies.server.parameter_server import parameter_server as parameter_server
from psgdsim.strategies.symmetric import Symmetric as Symmetric
from psgdsim.strategies.sync.all_reduce import all_reduce as all_reduce
from psgdsim.strategies.sync.bidirectional import bidirectional as bidirectional
from psgdsim.strategies.sync.marina import marina as marina
from psgdsim.strategies.sync.one_bit_adam import one_bit_adam as one_bit_adam

ANEW = RESET
"""The former name of `RESET`."""
