"""Aliases that all topologies share, and advice for names that psgdsim expresses differently."""

from __future__ import annotations

from typing import Final

from psgdsim.base.parts.aliases import FamilyAliases, RejectedAlias


def _suggest_star(bandwidth: str, latency: str) -> RejectedAlias:
    return RejectedAlias(
        "give the speed of your links, for example,", f"{{kind: star, bandwidth: {bandwidth}, latency: {latency}}}"
    )


NAMES: Final = FamilyAliases(
    {
        "ethernet lan datacenter": _suggest_star("10 Gbit/s", "50 us"),
        "infiniband ib roce": _suggest_star("200 Gbit/s", "2 us"),
        "nvlink": RejectedAlias(
            "NVLink joins the workers inside a host",
            top_level="hosts: {ranks_per_host: 8, loopback: {bandwidth: 450 GB/s}}",
        ),
        "wifi wireless": RejectedAlias(
            "workers on one radio channel share it", "{kind: shared_medium, bandwidth: 100 Mbit/s, latency: 5 ms}"
        ),
        "hierarchical two_level multi_node cluster": RejectedAlias(
            "topology joins the hosts, and hosts says what is inside each",
            "{kind: star, bandwidth: 25 Gbit/s, latency: 10 us}",
            "hosts: {ranks_per_host: 4, loopback: {bandwidth: 300 GB/s}}",
        ),
        "erdos_renyi random random_regular expander exponential small_world hypercube": RejectedAlias(
            "topology is the physical network, and a gossip strategy has its own graph; for example,",
            "{kind: star, bandwidth: 1 Gbit/s, latency: 50 us}",
            "strategy: {kind: d_psgd, graph: random_regular, degree: 3}",
        ),
        "mesh grid": RejectedAlias(
            "choose full_mesh, or torus for a grid", "{kind: full_mesh, bandwidth: 1 Gbit/s, latency: 50 us}"
        ),
    },
    {
        "bw link_bandwidth": "bandwidth",
        "delay link_latency": "latency",
        "rtt ping round_trip_time": RejectedAlias(
            "latency is one way, so half of $value; for example,", "latency: 10 ms"
        ),
        "jitter": RejectedAlias(
            "jitter is a change of the network", top_level="changes: [{kind: jitter, mean: $value}]"
        ),
        "loss packet_loss loss_rate drop_rate": RejectedAlias(
            "packet loss is a change of the network", top_level="changes: [{kind: loss, probability: $value}]"
        ),
        "uplink downlink upload download uplink_bandwidth downlink_bandwidth": RejectedAlias(
            "a star has a separate rate for the workers' uplinks; for example,",
            top_level="topology: {kind: star, bandwidth: 100 Mbit/s, uplink: 5 Mbit/s, latency: 10 ms}",
        ),
        "server_bandwidth": RejectedAlias(
            "the servers' hosts follow the workers'; to give one host's links another rate, for example,",
            top_level='changes: [{kind: bandwidth_trace, rows: [[0 s, "host2.*", 5 Mbit/s]]}]',
        ),
        "gpus_per_node workers_per_node": RejectedAlias(
            "hosts has the machines", top_level="hosts.ranks_per_host: $value"
        ),
    },
    usage_line="topology: $value",
)
