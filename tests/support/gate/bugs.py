"""One-line bugs: small changes of an operator or a constant within a function."""

from __future__ import annotations

import ast
import copy
import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from gate.sources import FUNCTIONS, Definition

_SWAPPED = (
    (ast.Eq, ast.NotEq),
    (ast.Is, ast.IsNot),
    (ast.In, ast.NotIn),
    (ast.Lt, ast.GtE),
    (ast.Gt, ast.LtE),
    (ast.Add, ast.Sub),
    (ast.Mult, ast.Div),
    (ast.And, ast.Or),
)
_OPPOSITES = {one: other for pair in _SWAPPED for one, other in (pair, pair[::-1])}
_OPPOSITE_NAMES = {"min": "max", "max": "min", "any": "all", "all": "any"}


class Bug(NamedTuple):
    """A changed line of a definition, with its number and its text before and after."""

    definition: Definition
    line: int
    before: str
    after: str

    def planted_in(self, source: str) -> str:
        lines = source.split("\n")
        lines[self.line - 1] = self.after
        return "\n".join(lines)


def draw_bug(root: Path, definitions: Sequence[Definition], seed: int) -> Bug:
    """Return a bug in a random function, whether tests execute that or not."""
    rng = random.Random(seed)
    functions = [each for each in definitions if each.is_function]
    rng.shuffle(functions)
    for function in functions:
        if bugs := bugs_in(function, (root / function.file).read_text(encoding="utf-8")):
            return rng.choice(bugs)
    raise LookupError("no function has a place for a bug")


def bugs_in(function: Definition, source: str) -> list[Bug]:
    """Return all bugs that the body of a function can get."""
    lines = source.split("\n")
    bugs = []
    for node in _nodes_of(function, source):
        if (wrong := _made_wrong(node)) is not None and node.lineno == node.end_lineno:
            before = lines[node.lineno - 1]
            start, end = before.encode()[: node.col_offset].decode(), before.encode()[node.end_col_offset :].decode()
            text = f"({ast.unparse(wrong)})" if isinstance(wrong, ast.BinOp | ast.BoolOp) else ast.unparse(wrong)
            bugs.append(Bug(function, node.lineno, before, start + text + end))
    return bugs


def _nodes_of(function: Definition, source: str) -> Iterator[Any]:
    for node in ast.parse(source).body:
        for each in _functions_in(node):
            if each.lineno in function.lines:
                yield from (inner for statement in each.body for inner in _walk(statement))


def _functions_in(node: ast.AST) -> Iterator[Any]:
    if isinstance(node, FUNCTIONS):
        yield node
    elif isinstance(node, ast.ClassDef):
        yield from (function for member in node.body for function in _functions_in(member))


def _walk(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a node and all within it, except in f-strings, whose positions Python 3.11 does not know."""
    yield node
    if not isinstance(node, ast.JoinedStr):
        yield from (inner for child in ast.iter_child_nodes(node) for inner in _walk(child))


def _made_wrong(node: ast.AST) -> ast.AST | None:
    """Return a node with a flipped operator, a number off by one or without its `not`; None if it has none of these."""
    wrong: Any = copy.copy(node)
    match node:
        case ast.UnaryOp(op=ast.Not()):
            return node.operand
        case ast.Compare(ops=[first, *others]):
            wrong.ops = [_OPPOSITES[type(first)](), *others]
        case ast.BinOp(op=op) | ast.BoolOp(op=op) | ast.AugAssign(op=op) if type(op) in _OPPOSITES:
            wrong.op = _OPPOSITES[type(op)]()
        case ast.Constant(value=bool(value)):
            wrong.value = not value
        case ast.Constant(value=int(value) | float(value)):
            wrong.value = value + 1
        case ast.Name(id=name) if name in _OPPOSITE_NAMES:
            wrong.id = _OPPOSITE_NAMES[name]
        case _:
            return None
    return wrong
