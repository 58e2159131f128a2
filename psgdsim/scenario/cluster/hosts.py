"""Hosts files: the machines of a real run, with the ranks and the environment of each."""

from __future__ import annotations

import itertools
import math
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Final

from pydantic import BeforeValidator, Field, Strict, model_validator
from pydantic_core import ErrorDetails, ValidationError

from psgdsim.base.errors import ScenarioError, name_hint, value_errors_as
from psgdsim.base.io.files import read_text
from psgdsim.base.parts.settings import Settings
from psgdsim.scenario.reading.diagnostics import ScenarioProblem, convert_errors, scenario_error
from psgdsim.scenario.spec import custom_error
from psgdsim.scenario.yaml.document import SourceMark, YamlDocument
from psgdsim.scenario.yaml.reader import MAX_NBYTES, parse
from psgdsim.topologies.roles import RELAY, WORKER, Roles

SSH_PORT: Final = 22

MAX_HOSTS: Final = 100_000

MAX_NAME_LENGTH: Final = 300
"""DNS allows 253 characters, which a user's name may precede."""

_RANGES: Final = r"\[\d+(?:-\d+)?(?:,\d+(?:-\d+)?)*\]"

_NAME: Final = rf"(?:\w[\w.-]*@)?(?:\w(?:[\w.%-]|{_RANGES})*|\[[\w:.%]+\]|[0-9A-Fa-f]*:[0-9A-Fa-f]*:[\w:.%]*)"
"""A host as typed for ssh or Slurm: `node1`, `me@node1`, `10.0.0.1`, `fd00::1`, `[fd00::1]`, `node[01-04]`."""

_NAMES: Final = rf"{_NAME}(?:,\s*{_NAME})*"

_VALUE: Final = r"[^\s=,]+(?:,\s*[^\s=,]+)*"

_LINE: Final = re.compile(
    rf"(?P<name>{_NAMES})(?:\s*:\s*(?P<number>\d{{1,9}}))?(?P<words>(?:\s+[\w-]+\s*=\s*{_VALUE})*)\s*"
)
"""A line as in the host files of MPI and pssh: `node1`, `node1:4`, `node1 slots=4 max_slots=8`, `me@node1:2222`."""

_OPTION_KEYS: Final = {
    **dict.fromkeys(("slots", "ranks", "cpu", "count"), "ranks"),
    **dict.fromkeys(("max_slots", "max-slots"), "max_slots"),
    **dict.fromkeys(("user", "username"), "user"),
    "port": "port",
    **dict.fromkeys(("role", "roles"), "role"),
}
"""The key that each option of a line sets, in Open MPI's spellings."""

_MAX_COUNT: Final = 512
"""A larger number after a colon is a port, and not a number of ranks."""

_YAML_START: Final = re.compile(r"[-\[{%]|hosts\s*:|\w+\s*:(?:\s|$)")
"""How the first line of a YAML file begins."""

_DEVICE: Final = re.compile(r"cpu|cuda:\d+")


def _read_address(value: object) -> object:
    if not isinstance(value, str) or not re.fullmatch(_NAMES, value):
        raise custom_error("expected", "expected a name or an address, such as node1 or 10.0.0.1")
    try:
        _count_hosts(value)
    except ValueError as error:
        raise custom_error("expected", str(error)) from None
    return value


def _read_name(value: object) -> object:
    """Accept an address, with a port if several machines share the address."""
    match = re.fullmatch(rf"({_NAME}) port \d+", value) if isinstance(value, str) else None
    return value if match else _read_address(value)


def expand_hostlist(names: str) -> list[str]:
    """Return the names in a Slurm host list.

    Example:
        >>> expand_hostlist("node[09-10,12],gpu1")
        ['node09', 'node10', 'node12', 'gpu1']
    """
    _count_hosts(names)
    expanded: list[str] = []
    for name in _split_hostlist(names):
        parts = re.split(f"({_RANGES})", name)
        choices = [_expand_ranges(part) if i % 2 else [part] for i, part in enumerate(parts)]
        expanded += map("".join, itertools.product(*choices))
    return expanded


def _split_hostlist(names: str) -> list[str]:
    return [name.strip() for name in re.findall(r"(?:[^,\[]|\[[^\]]*\])+", names)]


def _count_hosts(names: str) -> int:
    """Return the number of names in a host list without expanding it; raise `ValueError` beyond the limits."""
    num = 0
    for name in _split_hostlist(names):
        longest = re.sub(_RANGES, lambda ranges: max(re.findall(r"\d+", ranges[0]), key=len), name)
        if len(longest) > MAX_NAME_LENGTH:
            raise ValueError(f"expected names of at most {MAX_NAME_LENGTH} characters")
        sizes = (sum(len(numbers) for numbers, _ in _read_ranges(ranges)) for ranges in re.findall(_RANGES, name))
        num += math.prod(sizes)
    if num > MAX_HOSTS:
        raise ValueError(f"expected at most {MAX_HOSTS} hosts")
    return num


def _read_ranges(ranges: str) -> Iterator[tuple[range, int]]:
    """Yield the numbers of each range in a text such as `[01-04,7]`, and their least number of digits."""
    for first, last in re.findall(r"(\d+)(?:-(\d+))?", ranges):
        if not 0 <= int(last or first) - int(first) < MAX_HOSTS:
            raise ValueError(f"expected rising ranges of at most {MAX_HOSTS} hosts, such as [01-04]")
        yield range(int(first), int(last or first) + 1), len(first)


def _expand_ranges(ranges: str) -> list[str]:
    return [str(number).zfill(width) for numbers, width in _read_ranges(ranges) for number in numbers]


def _is_port(name: str, number: int) -> bool:
    """Return whether the number after a colon is ssh's port, as in pssh, and not MPICH's number of ranks."""
    return number > _MAX_COUNT or number in (222, 443) or (number == SSH_PORT and "@" in name)


def _read_line(line: re.Match[str]) -> dict[str, Any]:
    """Return the keys of the host in a line; raise `ValueError` for a word that is unknown, repeated or invalid."""
    name, host = line["name"], dict[str, Any]()
    words = re.findall(rf"([\w-]+)\s*=\s*({_VALUE})", line["words"])
    if line["number"]:  # a line that gives its slots as a word has its port after the colon
        is_port = _is_port(name, int(line["number"])) and not any(word == "port" for word, _ in words)
        is_port |= line["number"] == str(SSH_PORT) and any(_OPTION_KEYS.get(word) == "ranks" for word, _ in words)
        host["port" if is_port else "ranks"] = int(line["number"])
    for word, value in words:
        key = _OPTION_KEYS.get(word)
        if key is None:
            raise ValueError(f"expected a known word, not {word!r} ({name_hint(word, _OPTION_KEYS)})")
        if key in host or (key == "user" and "@" in name):
            raise ValueError(f"expected the {key} of a host once")
        is_text = key in ("user", "role")
        if not is_text and not re.fullmatch(r"0*[1-9][0-9]{0,8}", value):
            raise ValueError(f"expected a positive whole number after {word}=")
        host[key] = value if is_text else int(value)
    max_slots = host.pop("max_slots", None)
    if max_slots is not None and host.setdefault("ranks", max_slots) > max_slots:
        raise ValueError(f"expected at most max_slots={max_slots} slots")
    if user := host.pop("user", None):
        host["address"] = ",".join(f"{user}@{hostname}" for hostname in _split_hostlist(name))
    return {"name": name, "ranks": 1, **host}


def _split_off_port(host: Mapping[str, Any]) -> Mapping[str, Any]:
    """Move the port of `address: node1:2222` to the key `port`."""
    key = "address" if "address" in host else "name"
    text = host.get(key)
    line = _LINE.fullmatch(text) if isinstance(text, str) and "port" not in host else None
    if line is None or line["words"] or not line["number"]:
        return host
    port = int(line["number"])
    is_port = key == "address" or port == SSH_PORT or _is_port(line["name"], port)
    return {**host, key: line["name"], "port": port} if is_port else host


def _read_ranks(value: object) -> object:
    is_count = isinstance(value, int) and not isinstance(value, bool) and value > 0
    is_list = isinstance(value, list | tuple) and bool(value) and all(type(rank) is int and rank >= 0 for rank in value)
    if not is_count and not is_list:
        raise custom_error("expected", "expected how many ranks, or a list of them, such as 2 or [0, 4]")
    return tuple(value) if isinstance(value, list | tuple) else value


def _read_names(value: object) -> object:
    names = [value] if isinstance(value, str) else value
    if not isinstance(names, list | tuple) or not names or not all(isinstance(name, str) for name in names):
        raise custom_error("expected", "expected the name of a host of the scenario, or a list of them, such as host0")
    return tuple(names)


def _read_devices(value: object) -> object:
    """Return the devices of the ranks of a host, in turn; none for `auto`."""
    if value == "auto":
        return ()
    devices = [value] if isinstance(value, str) else value
    if not isinstance(devices, list | tuple) or not devices or not all(map(_is_device, devices)):
        raise custom_error("expected", "expected auto, cpu, or a list of devices such as [cuda:0, cuda:1]")
    return tuple(devices)


def _is_device(value: object) -> bool:
    return isinstance(value, str) and _DEVICE.fullmatch(value) is not None


def _read_variables(value: object) -> object:
    if not isinstance(value, Mapping) or not all(isinstance(name, str) and name.isidentifier() for name in value):
        raise custom_error("expected", "expected variables and their values, such as {OMP_NUM_THREADS: 1}")
    if not all(isinstance(item, str | int | float) and "\n" not in str(item) for item in value.values()):
        raise custom_error("expected", "expected a text of one line or a number for each variable")
    return {name: str(item).lower() if isinstance(item, bool) else str(item) for name, item in value.items()}


class Host(Settings):
    """A machine, and the ranks that live on it."""

    name: Annotated[str, BeforeValidator(_read_name)] = Field(description="what messages call it")
    address: Annotated[str, BeforeValidator(_read_address)] = Field(
        default="", description="where ssh finds it, as in `ssh ADDRESS`; the name by default"
    )
    port: int | None = Field(default=None, ge=1, le=65535, description="the port of ssh; by default ssh decides")
    ranks: Annotated[int | tuple[int, ...], BeforeValidator(_read_ranks)] = Field(
        default=1, description="how many ranks live here, servers included, or a list of them"
    )
    role: Roles = Field(
        default=(WORKER,), description="what it runs: worker, server, relay, or a list such as [server, relay]"
    )
    stands_for: Annotated[tuple[str, ...], BeforeValidator(_read_names)] = Field(
        default=(), description="instead of ranks: the hosts of the scenario's network whose ranks live here"
    )
    devices: Annotated[tuple[str, ...], BeforeValidator(_read_devices)] = Field(
        default=(), description="what the ranks compute on, in turn: auto, cpu or [cuda:0, cuda:1]"
    )
    python: str | None = Field(
        default=None,
        description="the Python that has psgdsim; by default the one at the same place as here, or python3",
    )
    workdir: str | None = Field(
        default=None, description="the working directory; by default the same as here, or else the home directory"
    )
    environment: Annotated[dict[str, str], BeforeValidator(_read_variables)] = Field(
        default={}, description="variables that the ranks get"
    )
    ray_node: str | None = Field(default=None, description="the id of a node of Ray, where an actor replaces ssh")

    @model_validator(mode="before")
    @classmethod
    def _parse_shorthand(cls, value: Any) -> Any:
        """Take a host that is written as in a text file."""
        if isinstance(value, str) and (line := _LINE.fullmatch(value)):
            try:
                value = _read_line(line)
            except ValueError as error:
                raise custom_error("expected", str(error)) from None
        if not isinstance(value, Mapping):
            raise custom_error("expected", "expected a host, such as node1 or {name: node1, ranks: 2}")
        if "ranks" in value and "stands_for" in value:
            raise custom_error("expected", "expected either ranks or stands_for")
        return _split_off_port(value)

    @model_validator(mode="after")
    def _has_one_rule_for_ranks(self) -> Host:
        if WORKER not in self.role and (self.stands_for or isinstance(self.ranks, tuple)):
            raise custom_error("expected", "expected the role worker beside stands_for or a list of ranks")
        return self

    @property
    def num_slots(self) -> int:
        """The number of ranks that fit on this host."""
        return self.ranks if isinstance(self.ranks, int) else len(self.ranks)


class _Content(Settings):
    """The contents of a hosts file."""

    hosts: Annotated[tuple[Host, ...], Strict(strict=False)] = Field(max_length=MAX_HOSTS)


@dataclass(frozen=True)
class HostsFile:
    """The machines of a real run.

    Attributes:
        source: the name of the hosts file, for messages.
        hosts: the machines, each name once.
        guesses: notes on how ambiguous lines were interpreted.
    """

    source: str
    hosts: tuple[Host, ...]
    guesses: tuple[str, ...] = ()

    @property
    def is_pinned(self) -> bool:
        """Whether the file pins specific ranks to hosts, rather than only giving counts."""
        return any(host.stands_for or isinstance(host.ranks, tuple) for host in self.hosts)

    @property
    def has_roles(self) -> bool:
        """Whether the file names a machine for servers or for the relay."""
        return any(host.role != (WORKER,) for host in self.hosts)

    @property
    def relay(self) -> Host | None:
        """The machine that is named as the relay, if any."""
        return next(iter(self.with_role(RELAY)), None)

    def with_role(self, role: str) -> tuple[Host, ...]:
        """Return the machines that have a role."""
        return tuple(host for host in self.hosts if role in host.role)

    def document(self) -> dict[str, Any]:
        """Return the machines as plain data, for another process."""
        return {"source": self.source, "hosts": [host.model_dump(exclude_defaults=True) for host in self.hosts]}

    @classmethod
    def from_document(cls, document: Mapping[str, Any]) -> HostsFile:
        """Return the machines that `document` has written."""
        return cls(document["source"], tuple(map(Host.model_validate, document["hosts"])))

    def place(self, num_ranks: int, count_note: str = "servers included") -> tuple[Host, ...]:
        """Return the host of each rank.

        Unpinned ranks are assigned in order, so that neighbours stay together.

        Args:
            num_ranks: the number of workers and servers; the servers are the last.
            count_note: how the error describes that number.

        Raises:
            ScenarioError: the hosts have too few slots, or a list names a rank that does not exist.
        """
        places = {rank: host for host in self.hosts if isinstance(host.ranks, tuple) for rank in host.ranks}
        beyond = [rank for rank in places if rank >= num_ranks]
        if beyond:
            name = places[beyond[0]].name
            raise ScenarioError(f"{self.source}: {name}: expected ranks of 0 to {num_ranks - 1}; got {beyond[0]}")
        rest = (rank for rank in range(num_ranks) if rank not in places)
        for host in self.hosts:
            if isinstance(host.ranks, int):
                places |= {rank: host for _, rank in zip(range(host.ranks), rest, strict=False)}
        missing = num_ranks - len(places)
        if missing:
            first = self.hosts[0]
            raise ScenarioError(
                f"{self.source}: expected room for {num_ranks} ranks, {count_note}; there is room for "
                f"{len(places)}: add hosts, or give one more ranks, such as `{first.name}:{first.num_slots + missing}`"
            )
        return tuple(places[rank] for rank in range(num_ranks))


def load_hosts(path: str | os.PathLike[str]) -> HostsFile:
    """Read a hosts file: YAML, or text with a host on each line as in MPI.

    Raises:
        ScenarioError: the file cannot be read, or is not valid; the message lists every problem with its location.
    """
    with value_errors_as(ScenarioError):
        text = read_text(path, MAX_NBYTES)
    lines = _read_lines(text, str(path))
    document = lines or parse(text, str(path), is_list=True)
    if isinstance(document.data, list):
        document.data = {"hosts": document.data}
        for marks in (document.values, document.keys):
            marks |= {("hosts", *place): mark for place, mark in marks.items()}
    hosts = _parse_hosts(document, adds_up=lines is not None)
    return HostsFile(str(path), hosts, tuple(itertools.islice(_ambiguity_notes(document.data["hosts"]), 1)))


def _ambiguity_notes(entries: Iterable[object]) -> Iterator[str]:
    for entry in entries:
        line = _LINE.fullmatch(entry) if isinstance(entry, str) else None
        if line is None or not line["number"] or line["words"]:
            continue
        name, number = line["name"], int(line["number"])
        if _is_port(name, number):
            yield f"{name}:{number} is read as port {number} of ssh; for a number of ranks, write slots={number}"
        elif number == SSH_PORT:
            yield f"{name}:{number} is read as {number} ranks; for the port of ssh, write port={number}"


def _read_lines(text: str, source: str) -> YamlDocument | None:
    """Return the hosts of a text file; None for YAML. A host named on several lines has a rank per line."""
    lines = [line.partition("#")[0].strip() for line in text.splitlines()]
    first = next(filter(None, lines), None)
    if first is None:
        raise ScenarioError(f"{source}: expected hosts, such as node1 or node1:4 in a line each; the file is empty")
    if _YAML_START.match(first) and (first.startswith("hosts") or not _LINE.fullmatch(first)):
        return None
    entries: list[str] = []
    marks: dict[tuple[str | int, ...], SourceMark] = {}
    for number, line in enumerate(lines, 1):
        if _LINE.fullmatch(line):
            marks["hosts", len(entries)] = SourceMark(number, 1)
            entries.append(line)
        elif line:
            problem = ScenarioProblem(("line",), f"expected a host, such as node1 or node1:4; got {line[:60]!r}")
            raise scenario_error([problem], YamlDocument(source, text, values={("line",): SourceMark(number, 1)}))
    return YamlDocument(source, text, {"hosts": entries}, marks)


def _parse_hosts(document: YamlDocument, *, adds_up: bool) -> tuple[Host, ...]:
    """Return the machines of a document; `adds_up` says whether a repeated host gets the ranks of all its entries."""
    try:
        entries = _Content.model_validate(document.data).hosts
    except ValidationError as error:
        raise scenario_error(_validation_problems(error.errors(include_url=False), document.data), document) from None
    if (num := sum(max(map(_count_hosts, (entry.name, entry.address))) for entry in entries)) > MAX_HOSTS:
        raise ScenarioError(f"{document.source}: expected at most {MAX_HOSTS} hosts; its ranges add up to {num}")
    problems = [] if entries else [ScenarioProblem(("hosts",), "expected at least one host; got none")]
    hosts: list[tuple[int, Host]] = []
    for index, entry in enumerate(entries):
        names, addresses = expand_hostlist(entry.name), expand_hostlist(entry.address or entry.name)
        if len(names) != len(addresses):
            problems.append(ScenarioProblem(("hosts", index), f"expected {len(names)} addresses; got {len(addresses)}"))
        for name, address in zip(names, addresses, strict=False):
            hosts.append((index, entry.model_copy(update={"name": name, "address": address})))
    hosts = _merge_repeated(_disambiguate_names(hosts)) if adds_up else _disambiguate_names(hosts)
    problems += [*_duplicate_problems(hosts), *_role_problems(hosts)]
    if problems:
        raise scenario_error(problems, document)
    return tuple(host for _, host in hosts)


def _disambiguate_names(hosts: list[tuple[int, Host]]) -> list[tuple[int, Host]]:
    """Add the port to the names of machines that share one address, as rented machines behind a gateway do."""
    ports: dict[str, set[int]] = {}
    for _, host in hosts:
        ports.setdefault(host.name, set()).add(host.port or SSH_PORT)
    return [
        (index, host.model_copy(update={"name": f"{host.name} port {host.port}"}))
        if len(ports[host.name]) > 1 and host.port
        else (index, host)
        for index, host in hosts
    ]


def _merge_repeated(hosts: list[tuple[int, Host]]) -> list[tuple[int, Host]]:
    merged: dict[tuple[str, ...], tuple[int, Host]] = {}
    for index, host in hosts:
        key = host.name, host.address, *host.role
        if key in merged:
            first, before = merged[key]
            merged[key] = first, before.model_copy(update={"ranks": before.num_slots + host.num_slots})
        else:
            merged[key] = index, host
    return list(merged.values())


def _validation_problems(details: Iterable[ErrorDetails], data: Any) -> list[ScenarioProblem]:
    unknown = [detail["loc"] for detail in details if detail["type"] == "extra_forbidden"]
    others = [detail for detail in details if detail["type"] != "extra_forbidden"]
    valid = {True: Host.model_fields, False: _Content.model_fields}
    hints = ((path, name_hint(path[-1], valid[len(path) > 1])) for path in unknown)
    return [ScenarioProblem(path, f"unknown key; {hint}", is_key=True) for path, hint in hints] + convert_errors(
        others, data
    )


def _role_problems(hosts: list[tuple[int, Host]]) -> Iterator[ScenarioProblem]:
    relays = [(index, host.name) for index, host in hosts if RELAY in host.role]
    for index, name in relays[1:2]:
        yield ScenarioProblem(("hosts", index), f"expected one relay; got {relays[0][1]!r} and {name!r}")
    if hosts and not any(WORKER in host.role for _, host in hosts):
        yield ScenarioProblem(("hosts", hosts[0][0]), "expected a host for workers; got only servers and the relay")


def _duplicate_problems(hosts: Iterable[tuple[int, Host]]) -> Iterator[ScenarioProblem]:
    """Yield a problem for each repeated host name or rank."""
    names: set[str] = set()
    places: dict[int, str] = {}
    for index, host in hosts:
        if host.name in names:
            yield ScenarioProblem(
                ("hosts", index), f"expected each host once; got {host.name!r} again: say how many ranks it has"
            )
        names.add(host.name)
        for rank in host.ranks if isinstance(host.ranks, tuple) else ():
            if rank in places:
                yield ScenarioProblem(("hosts", index, "ranks"), f"rank {rank} lives on {places[rank]!r} already")
            places[rank] = host.name
