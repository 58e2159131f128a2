"""A hash describes psgdsim's own objects by their kind and keys: internal names are free, and no change is missed."""

from __future__ import annotations

import ast
import copy
import importlib
import json
import pickle
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import psgdsim
from psgdsim.base.user_code.content_hash import content_digest, factory_digest, user_objects
from psgdsim.base.user_code.own_objects import PUBLIC_MODULES
from psgdsim.scenario.parts.families import FAMILY_BY_NAME

CELL = """
import functools
from dataclasses import replace
import numpy as np
import psgdsim
from psgdsim import codecs, collectives, data, metrics, models, node, optimizers, strategies
from psgdsim.scenario.parts.families import FAMILY_BY_NAME as families

def one(*_): return 1
def two(*_): return 2
def holding(value): return lambda: value
def wrapping(function, factor):
    @functools.wraps(function)
    def scaled(*arguments): return factor * function(*arguments)
    return scaled
def dataset(fill, **keys):
    return data.Dataset(*[np.full((4, 1), fill, np.float32), np.zeros(4, np.int32)] * 2, 2, **keys)
def of_changed_list(first, last):
    hidden = [first]
    model = models.mlp(hidden=hidden)
    hidden[0] = last
    return model
def built_in(family, kind, **keys): return families[family][kind].factory(**keys)
def scenario(*changes):
    parts = {"model": "mlp", "data": "digits", "strategy": "all_reduce"}
    keys = {"name": "a", "world_size": 2, "batch_size": 1, "max_steps": 1, "optimizer": {"kind": "sgd", "lr": 0.1}}
    keys["topology"] = {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"}
    return psgdsim.scenario.read(keys | {key: {"kind": kind} for key, kind in parts.items()}, changes)
"""

PAIRS = [
    ("models.mlp()", "models.cnn()"),
    ("models.mlp(hidden=[8])", "models.mlp(hidden=[9])"),
    ("of_changed_list(8, 9)", "of_changed_list(9, 9)"),
    ("models.in_precision(models.mlp(), 'bfloat16')", "models.in_precision(models.mlp(), 'mixed')"),
    ("models.in_precision(models.mlp(), 'mixed')", "models.in_precision(models.cnn(), 'mixed')"),
    ("models.from_torch(one)", "models.from_torch(two)"),
    ("models.from_torch(one, loss=two)", "models.from_torch(one, train=two)"),
    ("models.from_torch(one, loss=one, count=one)", "models.from_torch(one, loss=one, count=two)"),
    ("models.from_torch(one, train=one, aggregate=one)", "models.from_torch(one, train=one, aggregate=two)"),
    ("models.from_torch(holding(np.zeros(3)))", "models.from_torch(holding(np.ones(3)))"),
    ("models.from_flax(one)", "models.from_haiku(one)"),
    ("models.from_nnx(one)", "models.from_equinox(one)"),
    ("models.from_flax(one)", "models.from_flax(one, predict='number')"),
    ("models.classifier(one, two)", "models.classifier(two, one)"),
    ("models.Model(one, one, one)", "models.Model(one, one, two)"),
    ("models.Model(one, one, one)", "models.Model(one, one, one, facts=models.Facts(is_language=True))"),
    ("models.mlp()", "replace(models.mlp(), loss=one)"),
    ("replace(models.mlp(), loss=one)", "replace(models.mlp(), loss=two)"),
    ("replace(models.mlp(), loss=one)", "replace(models.mlp(hidden=[9]), loss=one)"),
    ("replace(models.mlp(), is_correct=None)", "replace(models.mlp(), stages=())"),
    ("replace(models.mlp(), init=models.cnn().init)", "replace(models.cnn(), init=models.mlp().init)"),
    ("replace(models.from_torch(one), state='shared')", "replace(models.from_torch(two), state='shared')"),
    ("replace(m := models.transformer(), facts=replace(m.facts, state_batches=3))", "models.transformer()"),
    ("holding(models.mlp().init)", "holding(models.mlp().apply)"),
    ("holding(models.mlp(hidden=[8]).init)", "holding(models.mlp(hidden=[9]).init)"),
    ("holding(models.mlp().loss)", "holding(models.linear_regression().loss)"),
    ("wrapping(models.mlp().apply, 2)", "wrapping(models.mlp().apply, 3)"),
    ("data.digits()", "data.digits(flip=True)"),
    ("data.table('a.csv', target='b')", "data.table('a.csv', target='c')"),
    ("data.from_torch(one, two)", "data.from_torch(two, one)"),
    ("replace(data.digits(), load_batches=one)", "replace(data.digits(), load_batches=two)"),
    ("dataset(0)", "dataset(1)"),
    ("dataset(0)", "dataset(0, drop_last=True)"),
    ("data.digits().load(0)", "data.digits(standardize=True).load(0)"),
    ("data.some_rows(np.sin, np.arange(3), stream=True)", "data.some_rows(np.cos, np.arange(3), stream=True)"),
    ("codecs.error_feedback(codecs.sign())", "codecs.error_feedback(codecs.identity())"),
    ("codecs.flat(codecs.stateless(one, two))", "codecs.leafwise(codecs.stateless(one, two))"),
    ("codecs.on_host(one)", "codecs.on_host(two)"),
    ("built_in('optimizer', 'adam', learning_rate=0.1)", "built_in('optimizer', 'adam', learning_rate=0.2)"),
    ("built_in('strategy', 'local_sgd', period=2)", "built_in('strategy', 'local_sgd', period=3)"),
    ("strategies.Strategy(one)", "strategies.Strategy(one, two)"),
    ("metrics.Metric(one, sums=one, of_sums=one)", "metrics.Metric(one, sums=one, of_sums=two)"),
    ("node.Kernel('a', one)", "node.Kernel('a', two)"),
    ("holding(models.from_torch)", "holding(data.from_torch)"),
    ("holding(collectives.ring_all_reduce)", "holding(collectives.tree_all_reduce)"),
    ("holding(optimizers.Optimizer)", "holding(models.Model)"),
    ("holding(codecs.register_codec)", "holding(models.register_model)"),
    ("holding(families['codec'])", "holding(families['model'])"),
    ("scenario()", "scenario('optimizer.learning_rate=0.7')"),
    ("scenario()", "scenario('data.partition.kind=contiguous')"),
]

EXPRESSIONS = list(dict.fromkeys(expression for pair in PAIRS for expression in pair))

HASH_ALL = """
import json, sys
import psgdsim
from psgdsim.base.user_code.content_hash import content_digest, factory_digest
cell, expressions = json.load(sys.stdin)
space = {"__name__": "__main__"}
exec(cell, space)
values = {expression: eval(expression, space) for expression in expressions}
digests = {expression: [content_digest(value), factory_digest(value)[0]] for expression, value in values.items()}
print(json.dumps([psgdsim.__file__, digests]))
"""


def made(expression: str) -> Any:
    space: dict[str, Any] = {"__name__": "__main__"}
    exec(CELL, space)
    return eval(expression, space)


def digests(value: object) -> list[str]:
    return [content_digest(value), factory_digest(value)[0]]


def test_a_change_of_kind_keys_or_code_changes_the_hash():
    hashes = {expression: digests(made(expression)) for expression in EXPRESSIONS}
    assert [pair for pair in PAIRS if set(hashes[pair[0]]) & set(hashes[pair[1]])] == []
    assert {expression: digests(made(expression)) for expression in EXPRESSIONS} == hashes


def test_each_public_name_and_each_built_in_part_has_a_hash_of_its_own():
    modules = [importlib.import_module(f"psgdsim.{name}") for name in PUBLIC_MODULES]
    members = [getattr(module, name) for module in modules for name in module.__all__]
    members += [part.factory for family in FAMILY_BY_NAME.values() for part in family if part.is_built_in]
    distinct = {id(member): member for member in members if callable(member)}
    assert len(set(map(content_digest, distinct.values()))) == len(distinct)


def test_the_spelling_of_a_call_does_not_count():
    assert digests(made("models.from_flax(one, 'number')")) == digests(
        made("models.from_flax(predict='number', make=one)")
    )


def test_the_use_of_an_object_in_a_call_leaves_its_hash():
    for model in map(made, ["models.mlp()", "models.Model(functools.partial(one), one, one)"]):
        before = digests(model)
        psgdsim.models.in_precision(model, "float32")
        psgdsim.models.in_precision(model, "mixed")
        assert digests(model) == before


def test_a_later_change_of_the_users_weights_counts():
    weights, model = made("(weights := np.zeros(3), models.from_torch(holding(weights)))")
    before = content_digest(model)
    weights += 1
    assert content_digest(model) != before


def test_the_content_of_a_file_that_a_factory_has_read_counts(tmp_path):
    def digest(edges):
        (file := tmp_path / "edges.txt").write_text(edges)
        return content_digest(FAMILY_BY_NAME["topology"]["custom"].factory(file=str(file), bandwidth=1e6, latency=0.0))

    assert digest("a b\nb c\n") != digest("a b\na c\n")


def test_the_users_parts_in_a_registry_count_but_a_run_does_not_use_them_all():
    family = FAMILY_BY_NAME["codec"]
    hashes = {content_digest(family)}
    for factory in made("one, two"):
        family.register("mine")(factory)
        try:
            hashes.add(content_digest(family))
            assert user_objects(family) == []
        finally:
            family.unregister("mine")
    assert len(hashes) == 3


def test_the_users_functions_are_found_among_the_keys():
    model = made("replace(models.in_precision(models.classifier(one, one), 'mixed'), loss=two)")
    assert {function.__name__ for function in user_objects(model)} == {"one", "two"}


def test_a_copy_of_a_model_is_no_other_models_twin():
    first, second = (copy.deepcopy(made(f"models.from_torch({name})")) for name in ("one", "two"))
    assert content_digest(first) != content_digest(second)


def test_a_built_in_factory_can_be_sent_to_another_process():
    factory = FAMILY_BY_NAME["model"]["mlp"].factory
    assert pickle.loads(pickle.dumps(factory)) is psgdsim.models.mlp


# --- a copy of the package with other internal names ----------------------------------------------------------

RENAMED_PACKAGES = ("base/parts", "codecs", "core/optimizers", "data", "models")


def rename_closures(file: Path) -> None:
    """Rename the functions and variables inside each function, which also changes the order of closures' cells."""
    tree = ast.parse(file.read_bytes())
    for outer in (statement for statement in tree.body if isinstance(statement, ast.FunctionDef)):
        nodes = [node for statement in outer.body for node in ast.walk(statement)]
        if any(isinstance(node, ast.ClassDef | ast.Nonlocal | ast.Global | ast.alias | ast.Match) for node in nodes):
            continue
        names = {node.name for node in nodes if isinstance(node, ast.FunctionDef)}
        names |= {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
        names -= {node.arg for node in ast.walk(outer) if isinstance(node, ast.arg)}
        for node in nodes:
            if isinstance(node, ast.FunctionDef) and node.name in names:
                node.name = f"z_{node.name}"
            elif isinstance(node, ast.Name) and node.id in names:
                node.id = f"z_{node.id}"
    file.write_text(ast.unparse(tree), encoding="utf-8")


def internal_names(files: list[Path]) -> set[str]:
    """Return the internal classes, their fields of several words, and the functions that have a declared kind."""
    text = "\n".join(file.read_text(encoding="utf-8") for file in files)
    modules = [importlib.import_module(f"psgdsim.{name}") for name in psgdsim._MODULES]
    public = {name for module in (psgdsim, *modules) for name in module.__all__}
    classes = re.findall(r"^class ([A-Z][a-z]+[A-Z]\w+)", text, re.MULTILINE)
    functions = re.findall(r"^@hashed_as.*\ndef (\w+)", text, re.MULTILINE)
    setup = psgdsim.models.mlp().setup
    fields = [name for name in type(setup).__dataclass_fields__ if name.startswith("as_")]
    return {*classes, *functions, *fields, type(setup).__name__} - public


def copy_with_other_names(package: Path) -> None:
    shutil.copytree(Path(psgdsim.__file__).parent, package, ignore=shutil.ignore_patterns("__pycache__"))
    files = [file for name in RENAMED_PACKAGES for file in (package / name).rglob("*.py")]
    names = re.compile(rf"\b({'|'.join(internal_names(files))})\b(?!\"|')")  # a text may be a key's value
    for file in files:
        rename_closures(file)
    for file in package.rglob("*.py"):
        text = names.sub(r"\1Renamed", file.read_text(encoding="utf-8"))
        file.write_text(re.sub(r"\b(codecs|data|models)\.base\b", r"\1.moved", text), encoding="utf-8")
    for family in ("codecs", "data", "models"):
        (package / family / "base.py").rename(package / family / "moved.py")


def hashes_in(folder: Path, expressions: list[str]) -> dict[str, list[str]]:
    """Hash objects in a new process, with the package in a folder."""
    question = json.dumps([CELL, expressions])
    command = [sys.executable, "-c", HASH_ALL]
    process = subprocess.run(command, input=question, cwd=folder, capture_output=True, text=True, check=False)
    assert process.returncode == 0, process.stderr
    file, hashes = json.loads(process.stdout)
    assert Path(file).resolve().parents[1] == folder.resolve()
    return hashes


def test_no_hash_depends_on_internal_names_or_on_the_order_in_which_objects_are_made(tmp_path):
    copy_with_other_names(tmp_path / "psgdsim")
    original = hashes_in(Path(psgdsim.__file__).parents[1], EXPRESSIONS)
    renamed = hashes_in(tmp_path, EXPRESSIONS[::-1])
    assert [expression for expression in EXPRESSIONS if original[expression] != renamed[expression]] == []
