"""Run flows in SimGrid and print when each has arrived; a program of its own, for a process may have one engine.

Reads JSON from standard input: `options` (for the engine), `hosts`, `links` (`[name, bandwidth in byte/s, latency in s,
is_shared]`), `routes` (`[src, dst, [[link, is_forward], ...]]`, each for both directions) and `flows` (`[src, dst,
nbytes, start]`).
"""

from __future__ import annotations

import json
import sys

import simgrid


def build(job):
    """Build the platform; return its hosts by name."""
    zone = simgrid.NetZone.create_full_zone("zone")
    hosts = {name: zone.create_host(name, 1e9) for name in job["hosts"]}
    links, is_shared = {}, {}
    for name, bandwidth, latency, shared in job["links"]:
        create = zone.create_link if shared else zone.create_split_duplex_link
        links[name], is_shared[name] = create(name, float(bandwidth)), shared
        links[name].set_latency(float(latency))
        links[name].seal()
    up, down = simgrid.LinkInRoute.UP, simgrid.LinkInRoute.DOWN
    for src, dst, way in job["routes"]:
        steps = [
            simgrid.LinkInRoute(links[link])
            if is_shared[link]
            else simgrid.LinkInRoute(links[link], up if forward else down)
            for link, forward in way
        ]
        zone.add_route(hosts[src].netpoint, hosts[dst].netpoint, None, None, steps, True)
    zone.seal()
    return hosts


def main():
    """Run one simulation."""
    job = json.load(sys.stdin)
    engine = simgrid.Engine(["simgrid", "--log=root.thres:error", *[f"--cfg={option}" for option in job["options"]]])
    hosts = build(job)
    ends = [None] * len(job["flows"])

    def send(i, src, dst, nbytes, start):
        simgrid.this_actor.sleep_until(start)
        simgrid.Comm.sendto(hosts[src], hosts[dst], nbytes)
        ends[i] = simgrid.Engine.clock

    for i, (src, dst, nbytes, start) in enumerate(job["flows"]):
        simgrid.Actor.create(f"flow{i}", hosts[src], send, i, src, dst, nbytes, start)
    engine.run()
    print("ends:", json.dumps(ends))


if __name__ == "__main__":
    main()
