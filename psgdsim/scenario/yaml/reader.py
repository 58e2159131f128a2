"""YAML text to plain data, and back.

Scalars follow YAML 1.2's core schema: `1e-3` is a number, `no` is a string. Only the subset that scenarios need is
accepted: one document, no tags, no duplicate keys, and bounded expansion of anchors. `ruamel.yaml` only splits the text
into events, so text that is too large, too deep or too wide is rejected before anything is built.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, NoReturn

from psgdsim.base.errors import ScenarioError, value_errors_as
from psgdsim.base.io import files
from psgdsim.base.system.files import BACKSLASH_ADVICE
from psgdsim.scenario.yaml.document import KeyPath, SourceMark, YamlDocument, quote_line
from psgdsim.scenario.yaml.scalars import parse_scalar
from psgdsim.scenario.yaml.writer import write

__all__ = ["MAX_DEPTH", "MAX_NBYTES", "MAX_NODES", "decode", "parse", "parse_scalar", "write"]

MAX_NBYTES: Final = 2**20
MAX_NODES: Final = 100_000
MAX_DEPTH: Final = 64

MAX_EXPANDED_LENGTH: Final = 2**24
"""The total length of a document's texts once its aliases are expanded [character]."""

_NO_BREAK_SPACE: Final = "\xa0"
"""Common in text copied from web pages; looks like a space, but is not a space in YAML."""

_NOT_YAML = re.compile("[^\\t\\n\\r\\x20-\\x7e\\x85\\xa0-\\ud7ff\\ue000-\\ufffd\\U00010000-\\U0010ffff]")


def decode(data: bytes, source: str) -> str:
    """Return the text in a scenario file (see `io.files.decode`).

    Raises:
        ScenarioError: the file is too long or in another encoding; the message says where.
    """
    if len(data) > MAX_NBYTES:
        raise ScenarioError(f"{source}: expected a scenario of at most {MAX_NBYTES} bytes; got a larger file")
    with value_errors_as(ScenarioError, f"{source}:"):
        return files.decode(data)


def parse(text: str, source: str, *, is_list: bool = False) -> YamlDocument:
    """Read a YAML document.

    Args:
        text: the document.
        source: the document's name in error messages.
        is_list: whether the top level may be a list instead of a mapping.

    Returns:
        The document's data and the position of every key and value.

    Raises:
        ScenarioError: the text is not one well-formed document within this module's limits; the message says where.
    """
    if len(text) > MAX_NBYTES:
        raise ScenarioError(f"{source}: expected a scenario of at most {MAX_NBYTES} bytes; got a larger text")
    text = text.replace(_NO_BREAK_SPACE, " ")
    reader = _YamlComposer(text, source, is_list=is_list)
    reader.refuse_control_characters()
    root = reader.read()
    document = YamlDocument(source, text)
    document.data = _AliasExpander(reader, document).expand(root, (), 0)
    return document


@dataclass
class _YamlNode:
    """A parsed value: a scalar, a list of nodes, or a list of pairs of nodes."""

    value: Any
    mark: SourceMark
    kind: str = "scalar"


class _YamlComposer:
    """Compose nodes from the parser's events; each anchor refers to one node."""

    def __init__(self, text: str, source: str, *, is_list: bool) -> None:
        self.text = text
        self.source = source
        self._is_list = is_list
        self._anchors: dict[str, _YamlNode] = {}
        self._num_nodes = 0
        self._event: Any = None
        self._events: Iterator[Any] = iter(())

    def fail(self, mark: SourceMark, message: str) -> NoReturn:
        """Raise an error at a position in the text."""
        place = f"{self.source}:{mark.line}:{mark.column}"
        raise ScenarioError(f"{place}: {message}{quote_line(self.text, mark)}")

    def refuse_control_characters(self) -> None:
        """Reject characters that YAML does not allow."""
        match = _NOT_YAML.search(self.text)
        if match is not None:
            before = self.text[: match.start()]
            mark = SourceMark(before.count("\n") + 1, len(before) - (before.rfind("\n") + 1) + 1)
            self.fail(mark, f"expected printable text; got the control character U+{ord(match.group()):04X}")

    def read(self) -> _YamlNode:
        """Return the root node of the only document."""
        from ruamel.yaml import YAML
        from ruamel.yaml.error import MarkedYAMLError, YAMLError

        self._events = YAML(typ="safe", pure=True).parse(self.text)
        try:
            return self._read_document()
        except MarkedYAMLError as error:
            mark = error.problem_mark or error.context_mark
            place = SourceMark(1, 1) if mark is None else SourceMark(mark.line + 1, mark.column + 1)
            reason = ", ".join(part for part in (error.context, error.problem) if part)
            if "escape" in reason:
                reason += f"; {BACKSLASH_ADVICE}"
            self.fail(place, f"not valid YAML: {' '.join(reason.split())}")
        except (YAMLError, RecursionError) as error:
            self.fail(SourceMark(1, 1), f"not valid YAML: {' '.join(str(error).split())[:200]}")

    def _next_event(self) -> str:
        """Go to the next event and return its name."""
        self._event = next(self._events)
        return type(self._event).__name__

    def _current_mark(self) -> SourceMark:
        return SourceMark(self._event.start_mark.line + 1, self._event.start_mark.column + 1)

    def _read_document(self) -> _YamlNode:
        self._next_event()
        if self._next_event() == "StreamEndEvent":
            self.fail(SourceMark(1, 1), "expected a scenario; the file is empty")
        if self._event.version not in (None, (1, 2)):
            self.fail(SourceMark(1, 1), "expected YAML 1.2; remove the %YAML line")
        self._next_event()
        root = self._read_node(0)
        if root.kind != "mapping" and not (self._is_list and root.kind == "sequence"):
            shape = "list" if root.kind == "sequence" else "single value"
            self.fail(root.mark, f"expected a mapping (`name: ...`, `model: ...`) at the top level; got a {shape}")
        self._next_event()
        if self._next_event() != "StreamEndEvent":
            self.fail(self._current_mark(), "expected one document; a second begins here")
        return root

    def _read_node(self, depth: int) -> _YamlNode:
        """Return the node that begins with the current event."""
        event, mark, name = self._event, self._current_mark(), type(self._event).__name__
        self._num_nodes += 1
        if self._num_nodes > MAX_NODES:
            self.fail(mark, f"expected at most {MAX_NODES} values; got more")
        if depth > MAX_DEPTH:
            self.fail(mark, f"expected at most {MAX_DEPTH} levels of nesting; got more")
        if name == "AliasEvent":
            if event.anchor not in self._anchors:
                self.fail(mark, f"no anchor &{event.anchor} stands before this alias")
            return _YamlNode(self._anchors[event.anchor], mark, "alias")
        if event.tag is not None:
            self.fail(mark, f"tags are not allowed; got the tag {event.tag[:60]!r}")
        node = {"ScalarEvent": self._read_scalar, "SequenceStartEvent": self._read_sequence}.get(
            name, self._read_mapping
        )(mark, depth)
        if event.anchor is not None:
            self._anchors[event.anchor] = node
        return node

    def _read_scalar(self, mark: SourceMark, _depth: int) -> _YamlNode:
        if not self._event.implicit[0]:
            return _YamlNode(self._event.value, mark)
        try:
            return _YamlNode(parse_scalar(self._event.value), mark)
        except ValueError as error:
            self.fail(mark, str(error))

    def _read_sequence(self, mark: SourceMark, depth: int) -> _YamlNode:
        items = []
        while self._next_event() != "SequenceEndEvent":
            items.append(self._read_node(depth + 1))
        return _YamlNode(items, mark, "sequence")

    def _read_mapping(self, mark: SourceMark, depth: int) -> _YamlNode:
        pairs: dict[Any, tuple[_YamlNode, _YamlNode]] = {}
        while self._next_event() != "MappingEndEvent":
            key = self._read_node(depth + 1)
            if key.kind != "scalar":
                self.fail(key.mark, "expected a plain word as a key; got a list, mapping or alias")
            if key.value in pairs:
                first = pairs[key.value][0].mark.line
                self.fail(key.mark, f"expected each key once; got {key.value!r} again (first in line {first})")
            self._next_event()
            value = self._read_node(depth + 1)
            is_left_out = value.value is None and getattr(self._event, "value", None) == ""
            if is_left_out and isinstance(key.value, str) and ":" in key.value:
                meant = ": ".join(key.value.split(":", maxsplit=1))
                self.fail(key.mark, f"expected a space after a colon, {meant}; got {key.value}")
            if value.mark == self._current_mark() and value.value is None and value.mark.line > key.mark.line:
                value.mark = key.mark
            pairs[key.value] = (key, value)
        return _YamlNode(list(pairs.values()), mark, "mapping")


class _AliasExpander:
    """Convert nodes to plain data, counting the values that aliases expand to."""

    def __init__(self, reader: _YamlComposer, document: YamlDocument) -> None:
        self._reader = reader
        self._document = document
        self._num_nodes = 0
        self._length = 0

    def expand(self, node: _YamlNode, path: KeyPath, depth: int) -> Any:
        """Return a node's data, and record the positions of the node and its keys."""
        self._num_nodes += 1
        if self._num_nodes > MAX_NODES:
            self._reader.fail(node.mark, f"expected at most {MAX_NODES} values; anchors and aliases expand to more")
        if depth > MAX_DEPTH:
            self._reader.fail(node.mark, f"expected at most {MAX_DEPTH} levels of nesting; got more")
        self._document.values.setdefault(path, node.mark)
        if node.kind == "alias":
            return self.expand(node.value, path, depth)
        if node.kind == "sequence":
            return [self.expand(item, (*path, index), depth + 1) for index, item in enumerate(node.value)]
        if node.kind == "mapping":
            data = {}
            for key, value in node.value:
                self._count_text(key)
                self._document.keys[*path, key.value] = key.mark
                data[key.value] = self.expand(value, (*path, key.value), depth + 1)
            return data
        self._count_text(node)
        return node.value

    def _count_text(self, node: _YamlNode) -> None:
        self._length += len(node.value) if isinstance(node.value, str) else 0
        if self._length > MAX_EXPANDED_LENGTH:
            problem = f"expected at most {MAX_EXPANDED_LENGTH} characters; anchors and aliases expand to more"
            self._reader.fail(node.mark, problem)
