"""A first pass over a GraphML document, which checks that parsing is safe and records line numbers.

It also finds what networkx accepts in silence: a node twice, a link to no node, a lost parallel link, a second graph.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple
from xml.parsers import expat

from psgdsim.base.errors import format_value
from psgdsim.topologies.wiring import check_count

MAX_DEPTH: Final = 32

_GRAPH_DEPTH: Final = 2
"""The nesting depth of the `graph` element; `graphml` has depth 1."""

GraphmlNodes = list[tuple[int, str]]
"""Line and name of each node, in the order of the file."""


class GraphmlEdge(NamedTuple):
    """A directed or undirected edge, with a line number and two endpoints."""

    line: int
    src: str
    dst: str
    is_directed: bool


GraphmlEdges = list[GraphmlEdge]
"""The edges in file order."""


def scan_graphml(source: str, text: str) -> tuple[GraphmlNodes, GraphmlEdges]:
    """Return the nodes and edges of a GraphML document without attributes; `source` prefixes errors.

    Raises:
        ValueError: the document is not GraphML with exactly one graph, declares a document type (whose entities could
            expand without bound), or is too large.
    """
    scanner = _GraphmlScanner(source)
    try:
        scanner.parser.Parse(text, True)
    except expat.ExpatError as error:
        reason = expat.errors.messages.get(error.code, "not well-formed")
        raise ValueError(f"{source}:{error.lineno}: expected XML: {reason}") from None
    if not scanner.has_graph:
        raise ValueError(f"{source}: expected GraphML with a graph; there is none")
    return scanner.nodes, scanner.edges


class _GraphmlScanner:
    """A single-pass scanner that keeps only the nodes and edges of a document."""

    def __init__(self, source: str) -> None:
        self.nodes: GraphmlNodes = []
        self.edges: GraphmlEdges = []
        self.has_graph = False
        self._source, self._depth, self._namespace = source, 0, ""
        self._is_in_graph = self._is_directed = False
        self.parser = expat.ParserCreate(namespace_separator=" ")
        self.parser.StartDoctypeDeclHandler = self._refuse_doctype
        self.parser.StartElementHandler = self._start_element
        self.parser.EndElementHandler = self._end_element

    def _located_error(self, message: str) -> ValueError:
        return ValueError(f"{self._source}:{self.parser.CurrentLineNumber}: {message}")

    def _refuse_doctype(self, name: str, *_: object) -> None:
        raise self._located_error(
            f"expected no document type, which could declare entities; got <!DOCTYPE {name[:40]}>"
        )

    def _start_element(self, name: str, attributes: Mapping[str, str]) -> None:
        namespace, _, element = name.rpartition(" ")
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise self._located_error(f"expected at most {MAX_DEPTH} levels of elements; got more")
        if self._depth == 1:
            self._namespace = namespace
            if element != "graphml":
                raise self._located_error(f"expected the element graphml; got {format_value(element)}")
        if namespace != self._namespace:  # extensions of drawing tools
            return
        if element == "graph":
            self._enter_graph(attributes)
        elif self._is_in_graph and self._depth == _GRAPH_DEPTH + 1 and element in {"node", "edge"}:
            (self._add_node if element == "node" else self._add_edge)(attributes)

    def _end_element(self, _name: str) -> None:
        self._is_in_graph &= self._depth != _GRAPH_DEPTH
        self._depth -= 1

    def _enter_graph(self, attributes: Mapping[str, str]) -> None:
        if self.has_graph or self._depth != _GRAPH_DEPTH:
            raise self._located_error("expected one graph, directly inside graphml; got another one")
        self._is_directed = attributes.get("edgedefault") == "directed"
        self.has_graph = self._is_in_graph = True

    def _add_node(self, attributes: Mapping[str, str]) -> None:
        self.nodes.append((self.parser.CurrentLineNumber, self._require_attribute("node", "id", attributes)))
        check_count(len(self.nodes), self._source, "hosts and switches")

    def _add_edge(self, attributes: Mapping[str, str]) -> None:
        src, dst = (self._require_attribute("edge", key, attributes) for key in ("source", "target"))
        default = "true" if self._is_directed else "false"
        if (declared := attributes.get("directed", default)) != default:
            raise self._located_error(
                f'edge: expected directed="{default}", as the graph says; got {format_value(declared)}'
            )
        self.edges.append(GraphmlEdge(self.parser.CurrentLineNumber, src, dst, self._is_directed))
        check_count(len(self.edges), self._source, "links")

    def _require_attribute(self, element: str, key: str, attributes: Mapping[str, str]) -> str:
        if key not in attributes:
            raise self._located_error(f"{element}: {key}: required")
        return attributes[key]
