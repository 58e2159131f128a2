"""The cluster of an emulated run lets a worker return after a cut from its server, as a simulation does."""

from builders.scenarios import SMALL

from psgdsim.real.control import emulation
from psgdsim.runs.emulation.cluster import SimulatedCluster
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build


def test_a_worker_restarts_when_the_cut_ends():
    changes = {
        "strategy": {"kind": "parameter_server", "sync": "asp", "on_peer_loss": "drop"},
        "faults": [{"kind": "cut", "ranks": [1], "at": "1 s", "for": "5 s"}],
        "real": {"emulate": "user", "heartbeat_timeout": "3 s"},
    }
    cluster = SimulatedCluster(build(from_dict(SMALL | changes)))
    notices = []
    cluster.start(lambda rank, notice, due: notices.append((rank, type(notice), due)))
    cluster.advance(10.0)
    fates = [notice for notice in notices if notice[1] is not emulation.PeerPartitioned]
    assert fates == [(1, emulation.CrashRank, 4.0), (1, emulation.RestartRank, 6.0)]
