"""Networks in GraphML, as written by networkx, drawing tools and the Internet Topology Zoo."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Iterator
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.topologies.cables import LinkRow
from psgdsim.topologies.graphml_outline import GraphmlEdges, scan_graphml
from psgdsim.topologies.names import validate_name
from psgdsim.topologies.written import (
    LINK_PARSERS,
    LinkDefaults,
    ParsedNetwork,
    make_link_row,
    parse_attributes,
    parse_choice,
)

_NODE_PARSERS: Final = {"role": functools.partial(parse_choice, valid=("host", "switch"))}


def read_graphml(source: str, text: str, defaults: LinkDefaults) -> ParsedNetwork:
    """Return the network in a GraphML document.

    Args:
        source: the document's location, which prefixes error messages.
        text: the content of the file.
        defaults: the values for attributes that a link omits.

    Raises:
        ValueError: the document is invalid; the message names the line.
    """
    nodes, edges = scan_graphml(source, text)
    graph = _parse_multigraph(source, text)
    node_defaults = parse_attributes(source, graph.graph["node_default"], _NODE_PARSERS)
    named_nodes = []
    for line, node in nodes:
        name = _validate_node_name(source, line, node)
        attributes = node_defaults | parse_attributes(f"{source}:{line}: {name}", graph.nodes[node], _NODE_PARSERS)
        named_nodes.append((name, attributes.get("role") == "switch"))
    return ParsedNetwork(named_nodes, list(_link_rows(source, edges, graph, defaults)))


def _link_rows(source: str, edges: GraphmlEdges, graph: Any, defaults: LinkDefaults) -> Iterator[LinkRow]:
    """Yield the links in file order, which networkx preserves only among parallel edges."""
    edge_defaults = parse_attributes(source, graph.graph["edge_default"], LINK_PARSERS)
    parallel: dict[object, Iterator[dict[str, Any]]] = {}
    for line, src, dst, is_directed in edges:
        ends = (src, dst) if is_directed else frozenset((src, dst))
        values = next(parallel.setdefault(ends, iter(graph[src][dst].values())), None)
        if values is None:
            raise ValueError(f"{source}:{line}: expected an id that no other link between these ends has")
        names = _validate_node_name(source, line, src), _validate_node_name(source, line, dst)
        place = f"{source}:{line}: {' to '.join(names)}"
        row = make_link_row(place, names, {**edge_defaults, **parse_attributes(place, values, LINK_PARSERS)}, defaults)
        yield row._replace(is_undirected=not is_directed, is_one_way=is_directed)


def _validate_node_name(source: str, line: int, text: str) -> str:
    try:
        return validate_name(text)
    except ValueError as error:
        raise ValueError(f"{source}:{line}: {error}") from None


def _parse_multigraph(source: str, text: str) -> Any:
    """Parse a document that `scan_graphml` has validated into a multigraph."""
    import networkx as nx

    try:
        with warnings.catch_warnings(action="ignore"):  # networkx warns of features that it skips, such as ports
            return nx.parse_graphml(text, force_multigraph=True)
    # networkx converts numbers and looks up type names without validating them first.
    except (nx.NetworkXError, LookupError, ValueError, TypeError, AttributeError) as error:
        raise ValueError(f"{source}: not valid GraphML: {format_value(str(error))}") from None
