"""A wide-area network of several sites."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence, Sized
from itertools import permutations
from typing import Annotated, Any, Final, Literal, TypeVar

from pydantic import Discriminator, Field, Tag

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.units import Bandwidth, Duration
from psgdsim.topologies.base import Multicast, Topology, TopologyPart, register_topology
from psgdsim.topologies.placement import MACHINE_BANDWIDTH, BandwidthOrAuto
from psgdsim.topologies.wiring import NodePath, TopologyBuilder, check_count, link_capacity

Count = Annotated[int, Field(ge=1, le=10_000)]
_Matrix = Sequence[Sequence[float | None]]
_MatrixOrScalar = _Matrix | float | None
_SiteLinks = dict[tuple[str, str], tuple[float, float]]
"""The bandwidth and the latency of each link, keyed by the two end switches."""

# The form of a value chooses its type, so that an error speaks of only that form.
_Entry = TypeVar("_Entry")
_Matrices = Annotated[Sequence[Sequence[_Entry | None]], Tag("matrix")]
_SCALAR_TAG: Final = Tag("one")
_FORM_DISCRIMINATOR: Final = Discriminator(lambda value: "matrix" if isinstance(value, list | tuple) else "one")
_SiteBandwidths = Annotated[Sequence[Bandwidth], Tag("list")]

_SITE_NAME: Final = re.compile(r"[\w-][\w .,'\N{RIGHT SINGLE QUOTATION MARK}&+()-]{0,39}")
"""Without the signs of patterns and of links, such as `*`, `#` and `>`."""

MAX_SITES: Final = 100
BACKBONE: Final = "backbone"


def _bandwidth_form(value: object) -> str:
    if not isinstance(value, list | tuple):
        return "one"
    return "list" if value and not any(isinstance(entry, list | tuple) for entry in value) else "matrix"


@register_topology("wan")
@also_called(
    "geo geo_distributed multi_site",
    {
        "regions datacenters num_sites": "sites",
        "workers_per_site nodes_per_site": "hosts_per_site",
        "inter_bandwidth wan_bandwidth": "bandwidth",
        "inter_latency wan_latency": "latency",
        "intra_bandwidth lan_bandwidth": "local_bandwidth",
        "intra_latency lan_latency": "local_latency",
    },
)
def wan(
    sites: Annotated[Sequence[str], Field(min_length=1, max_length=MAX_SITES)] | Count,
    hosts_per_site: Count | Sequence[Count],
    bandwidth: Annotated[
        _Matrices[Bandwidth] | _SiteBandwidths | Annotated[Bandwidth | None, _SCALAR_TAG],
        Discriminator(_bandwidth_form),
    ],
    latency: Annotated[_Matrices[Duration] | Annotated[Duration, _SCALAR_TAG], _FORM_DISCRIMINATOR],
    local_bandwidth: BandwidthOrAuto = "auto",
    local_latency: Duration = 0.0,
    multicast: Multicast = "unicast",
    *,
    per_site: bool | None = None,
) -> TopologyPart:
    """Connect sites by a link each, or by one between every two; each site is a star of hosts around a router.

    Hosts are numbered site by site. Messages go directly from the sender's router to the receiver's. The multicast
    relay is in the first site's router.

    Args:
        sites: names of the sites, or their number.
        hosts_per_site: one number for all sites, or one per site.
        bandwidth: that of all links between sites, or a matrix with the bandwidth from site i to site j in entry
            [i][j]; null for no limit. The diagonal is ignored. With `per_site`, it may be a list with each site's.
        latency: the one-way latency between any two sites, or a matrix like that of `bandwidth`.
        local_bandwidth: bandwidth of each host's link, per direction; null for no limit. `auto` is 400 Gbit/s, and no
            limit for a host that is alone at its site.
        local_latency: one-way latency of each host's link.
        multicast: who copies a message to several hosts: `native`, the network; `relay`, one relay; `unicast`, the
            sender.
        per_site: whether each site has a single link, which its traffic with all other sites shares, as with access to
            the internet. It takes no matrices. Null for true, unless there is a matrix or at most two sites share a
            bandwidth.
    """
    names = _validate_site_names([f"site{i}" for i in range(sites)] if isinstance(sites, int) else sites)
    counts = (hosts_per_site,) * len(names) if isinstance(hosts_per_site, int) else tuple(hosts_per_site)
    if len(counts) != len(names):
        raise ValueError(f"hosts_per_site: expected one number for each of {len(names)} sites; got {len(counts)}")
    num_hosts = check_count(sum(counts), "hosts_per_site")
    if per_site is None:
        has_matrix = "matrix" in (_bandwidth_form(bandwidth), _bandwidth_form(latency))
        per_site = not has_matrix and (len(names) > 2 or _bandwidth_form(bandwidth) == "list")
    links = (_backbone_links if per_site else _pairwise_links)(names, bandwidth, latency)
    local = [(_host_capacity(local_bandwidth, count), local_latency) for count in counts for _ in range(count)]
    transit = (BACKBONE,) if per_site else ()
    return TopologyPart(lambda _: _build_wan(names, counts, links, transit, local, multicast), multicast, num_hosts)


def _host_capacity(bandwidth: float | Literal["auto"] | None, num_at_site: int) -> float:
    if bandwidth == "auto":
        bandwidth = MACHINE_BANDWIDTH if num_at_site > 1 else None  # the link of a lone host is that of its site
    return link_capacity(bandwidth, "local_bandwidth")


def _router_name(site: str) -> str:
    return f"{site}.router"


def _pairwise_links(sites: Sequence[str], bandwidth: Any, latency: _MatrixOrScalar) -> _SiteLinks:
    """Return a link from each site to each other one."""
    if len(sites) > MAX_SITES:
        raise ValueError(f"sites: expected at most {MAX_SITES}, or per_site: true; got {len(sites)}")
    if _bandwidth_form(bandwidth) == "list":
        raise ValueError("bandwidth: expected a matrix, or per_site: true beside one for each site; got a list")
    rates = _to_matrix("bandwidth", bandwidth, len(sites))
    delays = _to_matrix("latency", latency, len(sites))
    links: _SiteLinks = {}
    for i, j in permutations(range(len(sites)), 2):
        delay = delays[i][j]
        if delay is None:
            raise ValueError(f"latency: expected a time from site {sites[i]!r} to {sites[j]!r}; got null")
        links[_router_name(sites[i]), _router_name(sites[j])] = (link_capacity(rates[i][j]), delay)
    return links


def _backbone_links(sites: Sequence[str], bandwidth: Any, latency: _MatrixOrScalar) -> _SiteLinks:
    """Return the links from each site to the backbone switch, and back."""
    if _bandwidth_form(bandwidth) == "matrix" or isinstance(latency, Sized) or latency is None:
        raise ValueError("per_site: expected one latency, and one bandwidth or one for each site; got a matrix")
    rates = bandwidth if isinstance(bandwidth, Sequence) else [bandwidth] * len(sites)
    if len(rates) != len(sites):
        raise ValueError(f"bandwidth: expected one for each of {len(sites)} sites; got {len(rates)}")
    return {
        ends: (link_capacity(rate), latency / 2)
        for router, rate in zip(map(_router_name, sites), rates, strict=True)
        for ends in ((router, BACKBONE), (BACKBONE, router))
    }


def _validate_site_names(sites: Sequence[str]) -> tuple[str, ...]:
    """Return the site names, validated for use in host and link names."""
    sites = [unicodedata.normalize("NFC", site) for site in sites]
    for site in sites:
        if _SITE_NAME.fullmatch(site) is None:
            raise ValueError(
                f"sites: expected names of 1 to 40 letters, digits, _ and -, and after the first also blanks and "
                f". , ' & + ( ); got {site[:60]!r}"
            )
    if len(set(sites)) < len(sites):
        raise ValueError(f"sites: expected different names; got {next(s for s in sites if sites.count(s) > 1)!r} twice")
    return tuple(sites)


def _to_matrix(name: str, rows: _MatrixOrScalar, size: int) -> _Matrix:
    """Return a `size` by `size` matrix; a single value fills every entry."""
    if not isinstance(rows, Sized):
        return [[rows] * size] * size
    lengths = [len(row) for row in rows]
    if lengths != [size] * size:
        raise ValueError(f"{name}: expected {size} rows of {size}, one for each site; got rows of {lengths}")
    return rows


def _build_wan(
    sites: tuple[str, ...],
    counts: tuple[int, ...],
    links: _SiteLinks,
    transit: tuple[str, ...],
    local: Sequence[tuple[float, float]],
    multicast: Multicast,
) -> Topology:
    """Return the network; routes between sites pass the switches `transit`, and `local` has each host's link."""
    hosts = tuple(f"{site}.host{i}" for site, count in zip(sites, counts, strict=True) for i in range(count))
    routers = [_router_name(site) for site in sites]
    router_of = [router for router, count in zip(routers, counts, strict=True) for _ in range(count)]
    wiring = TopologyBuilder()
    for host, router, cable in zip(hosts, router_of, local, strict=True):
        wiring.add_cable(host, router, *cable)
    for ends, link in links.items():
        wiring.add_link(*ends, *link)

    def router_path(first: str, last: str) -> NodePath:
        return (first,) if first == last else (first, *transit, last)

    def path(src: int, dst: int) -> NodePath:
        return (hosts[src], *router_path(router_of[src], router_of[dst]), hosts[dst])

    def relay_path(host: int) -> NodePath:
        return (hosts[host], *router_path(router_of[host], routers[0]))

    return wiring.build(hosts, (*routers, *transit), path, multicast, relay_path)
