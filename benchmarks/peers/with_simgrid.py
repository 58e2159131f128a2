"""A ring all-reduce on a star in SimGrid, for `many_ranks.py`: `with_simgrid.py RANKS BYTES_PER_MESSAGE`.

It prints the simulated seconds and the CPU seconds. Run it with the Python for which SimGrid is installed.
"""

import sys
import time

import simgrid

NUM = int(sys.argv[1])
NBYTES = int(sys.argv[2])
PLAIN_FLUID = ["--cfg=network/model:CM02", "--cfg=network/crosstraffic:0", "--cfg=network/TCP-gamma:1e18"]


def member(rank: int) -> None:
    """Send to the successor while receiving from the predecessor, in each phase."""
    own = simgrid.Mailbox.by_name(str(rank))
    successor = simgrid.Mailbox.by_name(str((rank + 1) % NUM))
    for _ in range(2 * (NUM - 1)):
        sending = successor.put_async(rank, NBYTES)
        own.get()
        sending.wait()


start = time.process_time()
engine = simgrid.Engine([sys.argv[0], "--log=root.thres:error", *PLAIN_FLUID])
zone = simgrid.NetZone.create_star_zone("star")
hosts = [zone.create_host(f"host{rank}", 1e9).seal() for rank in range(NUM)]
for host in hosts:
    link = zone.create_split_duplex_link(host.name, 50e9).set_latency(2.5e-6).seal()
    zone.add_route(host.netpoint, None, None, None, [simgrid.LinkInRoute(link, simgrid.LinkInRoute.Direction.UP)], True)
zone.seal()
for rank, host in enumerate(hosts):
    simgrid.Actor.create(host.name, host, member, rank)
engine.run()
print(simgrid.Engine.clock, time.process_time() - start)
