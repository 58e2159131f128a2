"""The definitions in psgdsim: functions, methods, class bodies and constants, each with a digest of its code."""

from __future__ import annotations

import ast
import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

PACKAGE = "psgdsim"
UNNAMED = "<module>"
"""The name of all statements of a module that define nothing, and of the content of a file that is not Python."""

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
_NOT_CODE = (".md", ".pyc")


class Definition(NamedTuple):
    """A definition; nested functions and lambdas are part of the one around them.

    Attributes:
        file: its path in the repository.
        name: such as `function`, `Class.method`, `Class` or `CONSTANT`.
        digest: of its name and code, without comments, docstrings, layout and file.
        lines: the numbers of its lines.
        uses: the names and attributes that it mentions.
        is_function: whether it is a function or method; the others run at import, and act through their users.
    """

    file: str
    name: str
    digest: str
    lines: tuple[int, ...] = ()
    uses: frozenset[str] = frozenset()
    is_function: bool = False

    @property
    def id(self) -> str:
        return f"{self.file}::{self.name}"


def digest_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:8]


def read_definitions(root: Path) -> list[Definition]:
    """Return the definitions of all files of the package, in a fixed order."""
    definitions = []
    for path in sorted((root / PACKAGE).rglob("*")):
        file = path.relative_to(root).as_posix()
        if path.suffix == ".py":
            definitions += definitions_in(file, path.read_text(encoding="utf-8"))
        elif path.is_file() and path.suffix not in _NOT_CODE:
            definitions.append(Definition(file, UNNAMED, digest_of(path.name + path.read_bytes().hex())))
    return definitions


def digests_by_file(definitions: Iterable[Definition]) -> dict[str, str]:
    """Return the digests of each file's definitions, with spaces between them."""
    digests = defaultdict(list)
    for definition in definitions:
        digests[definition.file].append(definition.digest)
    return {file: " ".join(each) for file, each in digests.items()}


def definitions_in(file: str, source: str) -> list[Definition]:
    """Return the definitions of a module. Statements of one name, such as a property and its setter, form one."""
    nodes: dict[str, list[ast.AST]] = defaultdict(list)
    for name, node in _named_nodes(ast.parse(source).body):
        nodes[name].append(node)
    return [_definition(file, name, each) for name, each in nodes.items()]


def _named_nodes(body: list[ast.stmt], owner: str = "") -> Iterator[tuple[str, ast.AST]]:
    prefix = f"{owner}." if owner else ""
    for statement in body:
        if isinstance(statement, FUNCTIONS):
            yield prefix + statement.name, statement
        elif isinstance(statement, ast.ClassDef):
            name = prefix + statement.name
            yield from ((name, part) for part in (*statement.decorator_list, *statement.bases, *statement.keywords))
            yield from _named_nodes(statement.body, name)
        elif not _is_without_effect(statement):
            yield owner or _assigned_name(statement), statement


def _assigned_name(statement: ast.stmt) -> str:
    target = statement.targets[0] if isinstance(statement, ast.Assign) else getattr(statement, "target", None)
    return target.id if isinstance(target, ast.Name) else UNNAMED


def _is_docstring(node: Any) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def _is_without_effect(statement: ast.stmt) -> bool:
    """Return whether a statement is a docstring or an import. Imports change with each move, and mypy checks them."""
    is_for_types = isinstance(statement, ast.If) and getattr(statement.test, "id", "") == "TYPE_CHECKING"
    return is_for_types or _is_docstring(statement) or isinstance(statement, ast.Import | ast.ImportFrom)


def _definition(file: str, name: str, nodes: list[Any]) -> Definition:
    words, uses = [name], set[str]()
    _spell(nodes, words, uses)
    lines = [line for node in nodes for line in range(_first_line(node), node.end_lineno + 1)]
    is_function = all(isinstance(node, FUNCTIONS) for node in nodes)
    return Definition(file, name, digest_of(" ".join(words)), tuple(lines), frozenset(uses), is_function)


def _first_line(node: Any) -> int:
    return min(each.lineno for each in [node, *getattr(node, "decorator_list", [])])


def _spell(value: Any, words: list[str], uses: set[str]) -> None:
    """Add a syntax tree's words and names. Unlike `ast.dump`, this omits the empty fields that Python versions add."""
    if isinstance(value, list):
        for each in value:
            if not _is_docstring(each):
                _spell(each, words, uses)
    elif isinstance(value, ast.Name):
        words.append(value.id)
        uses.add(value.id)
    elif isinstance(value, ast.AST):
        if isinstance(value, ast.Attribute):
            uses.add(value.attr)
        words.append(f"{type(value).__name__}(")
        for field, content in ast.iter_fields(value):
            if content is not None and content != []:
                words.append(field)
                _spell(content, words, uses)
        words.append(")")
    else:
        words.append(ascii(value))
