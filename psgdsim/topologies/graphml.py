"""Networks in GraphML, as networkx, drawing tools and the Internet Topology Zoo write it."""

from __future__ import annotations

import codecs
import functools
import re
import warnings
from collections.abc import Iterator
from io import BytesIO
from typing import Any, Final

from psgdsim.base.errors import shown
from psgdsim.base.io.files import decode
from psgdsim.topologies.cables import Row
from psgdsim.topologies.graphml_outline import Edges, outline
from psgdsim.topologies.names import checked_name
from psgdsim.topologies.written import LINK, Defaults, Written, choice, link, said

_ROLE: Final = {"role": functools.partial(choice, valid=("host", "switch"))}

_DECLARED: Final = re.compile(r"^(\s*<\?xml[^>]*?)\s+encoding=(\"[^\"]*\"|'[^']*')")


def read_graphml(source: str, data: bytes, defaults: Defaults) -> Written:
    """Return the network in a GraphML document.

    Args:
        source: the document's location, which prefixes error messages.
        data: the content of the file.
        defaults: the values for links that omit them.

    Raises:
        ValueError: the document is invalid; the message names the line.
    """
    data = _as_declared(data)
    nodes, edges = outline(source, data)
    graph = _graph(source, data)
    usual = said(source, graph.graph["node_default"], _ROLE)
    places = []
    for line, node in nodes:
        name = _name(source, line, node)
        role = {**usual, **said(f"{source}:{line}: {name}", graph.nodes[node], _ROLE)}.get("role")
        places.append((name, role == "switch"))
    return Written(places, list(_links(source, edges, graph, defaults)))


def _as_declared(data: bytes) -> bytes:
    """Convert a document with a UTF-16 byte-order mark to UTF-8; editors often leave the declared encoding stale."""
    if not data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data
    try:
        return _DECLARED.sub(r"\1", decode(data)).encode()
    except ValueError:
        return data


def _links(source: str, edges: Edges, graph: Any, defaults: Defaults) -> Iterator[Row]:
    """Yield the links in file order, which networkx preserves only among parallel edges."""
    usual = said(source, graph.graph["edge_default"], LINK)
    parallel: dict[object, Iterator[dict[str, Any]]] = {}
    for line, src, dst, is_directed in edges:
        ends = (src, dst) if is_directed else frozenset((src, dst))
        values = next(parallel.setdefault(ends, iter(graph[src][dst].values())), None)
        if values is None:
            raise ValueError(f"{source}:{line}: expected an id that no other link between these ends has")
        names = _name(source, line, src), _name(source, line, dst)
        place = f"{source}:{line}: {' to '.join(names)}"
        row = link(place, names, {**usual, **said(place, values, LINK)}, defaults)
        yield row._replace(is_undirected=not is_directed, is_one_way=is_directed)


def _name(source: str, line: int, text: str) -> str:
    try:
        return checked_name(text)
    except ValueError as error:
        raise ValueError(f"{source}:{line}: {error}") from None


def _graph(source: str, data: bytes) -> Any:
    """Parse a document that `outline` has validated into a multigraph."""
    import networkx as nx

    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # networkx warns of features it skips, such as ports; none matter here
            return nx.read_graphml(BytesIO(data), force_multigraph=True)
    # networkx converts numbers and looks up type names without validating them first.
    except (nx.NetworkXError, LookupError, ValueError, TypeError, AttributeError) as error:
        raise ValueError(f"{source}: not valid GraphML: {shown(str(error))}") from None
