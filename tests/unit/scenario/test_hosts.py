"""Hosts files: what people write, where the ranks live, and one clear error for each mistake."""

import pytest

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.cluster.hosts import HostsFile, load_hosts

FULL = """\
hosts:
  - name: node1
    address: me@10.0.0.1
    ranks: [0, 4]
    devices: [cuda:0, cuda:1]
    python: /opt/venv/bin/python
    workdir: /scratch
    environment: {OMP_NUM_THREADS: 1, XLA_FLAGS: --xla_cpu_multi_thread_eigen=false}
  - {name: node2, ranks: 2, devices: cpu}
  - node3
"""


def write(tmp_path, text):
    path = tmp_path / "hosts.yaml"
    path.write_bytes(text.encode())
    return path


def test_all_host_fields_are_parsed(tmp_path):
    hosts = load_hosts(write(tmp_path, FULL))
    first = hosts.hosts[0]
    assert (first.name, first.address, first.ranks) == ("node1", "me@10.0.0.1", (0, 4))
    assert (first.devices, first.python, first.workdir) == (("cuda:0", "cuda:1"), "/opt/venv/bin/python", "/scratch")
    assert first.environment == {"OMP_NUM_THREADS": "1", "XLA_FLAGS": "--xla_cpu_multi_thread_eigen=false"}
    assert [(host.name, host.address, host.devices) for host in hosts.hosts[1:]] == [
        ("node2", "node2", ("cpu",)),
        ("node3", "node3", ()),
    ]
    assert [host.name for host in hosts.place(5)] == ["node1", "node2", "node2", "node3", "node1"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("node1\nnode2\n", {"node1": 1, "node2": 1}),
        ("# mine\n\nnode1:4  # the large one\nnode2: 2\n", {"node1": 4, "node2": 2}),
        ("node1 slots=4\nnode2 slots=2 max_slots=8\n", {"node1": 4, "node2": 2}),
        ("node1\r\nnode1\r\nnode2\r\n", {"node1": 2, "node2": 1}),
        ("me@10.0.0.1:2\nfd00::1\n[fd00::2]:3", {"me@10.0.0.1": 2, "fd00::1": 1, "[fd00::2]": 3}),
        ("- node1\n- node2:2\n- {name: node3, ranks: 3}\n", {"node1": 1, "node2": 2, "node3": 3}),
        ("hosts: [node1, 'node2:2']\n", {"node1": 1, "node2": 2}),
        ("\ufeffnode1\n", {"node1": 1}),
        ("a slots=2 max-slots=4\nb max_slots=3\nc cpu=2", {"a": 2, "b": 3, "c": 2}),
        ("n[09-10,12]:2\nr[1-2]n1,gpu", {"n09": 2, "n10": 2, "n12": 2, "r1n1": 1, "r2n1": 1, "gpu": 1}),
        ("- n[1-2]\n- {name: 'g[1-2]', ranks: 4}", {"n1": 1, "n2": 1, "g1": 4, "g2": 4}),
    ],
)
def test_common_host_list_formats_are_parsed(tmp_path, text, expected):
    hosts = load_hosts(write(tmp_path, text))
    assert {host.name: host.ranks for host in hosts.hosts} == expected


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("hosts:\n- {name: a, rank: 2}\n", "hosts.yaml:2:13: hosts.0.rank: unknown key; did you mean 'ranks'?"),
        ("host: [a]\n", "hosts.yaml:1:1: host: unknown key; did you mean 'hosts'?"),
        ("- a\n- {name: b, ranks: two}\n", "hosts.yaml:2:20: hosts.1.ranks: expected how many ranks, or a list"),
        ("- {name: a, ranks: 0}\n", "hosts.0.ranks: expected how many ranks, or a list"),
        ("- {name: a, devices: gpu}\n", "hosts.0.devices: expected auto, cpu, or a list of devices such as [cuda:0, "),
        ("- {name: a, environment: [x]}\n", "hosts.0.environment: expected variables and their values"),
        ("- {ranks: 2}\n", "hosts.yaml:1:3: hosts.0.name: required"),
        ("- {name: -oProxyCommand=x}\n", "hosts.0.name: expected a name or an address"),
        ("- a\n- a\n", "hosts.yaml:2:3: hosts.1: expected each host once; got 'a' again"),
        ("- {name: a, ranks: [0]}\n- {name: b, ranks: [0]}\n", "hosts.1.ranks: rank 0 lives on 'a' already"),
        ("a\nb c\n", "hosts.yaml:2:1: line: expected a host, such as node1 or node1:4; got 'b c'"),
        ("hosts: []\n", "hosts.yaml:1:8: hosts: expected at least one host"),
        ("", "hosts.yaml: expected hosts, such as node1 or node1:4 in a line each; the file is empty"),
        ("node1 4\n", "hosts.yaml:1:1: line: expected a host, such as node1 or node1:4; got 'node1 4'"),
        ("a\nb slot=4\n", "hosts.yaml:2:1: hosts.1: expected a known word, not 'slot' (did you mean 'slots'?"),
        ("- a gpus=4\n", "hosts.yaml:1:3: hosts.0: expected a known word, not 'gpus'"),
        ("a slots=four\n", "expected a positive whole number after slots="),
        ("a:2 slots=4\n", "expected the ranks of a host once"),
        ("a slots=4 max_slots=2\n", "expected at most max_slots=2 slots"),
        ("a port=70000\n", "hosts.yaml:1:1: hosts.0: expected at most 65535"),
        ("n[4-1]\n", "expected rising ranges"),
        ("n[1-999]x[1-999]\n", "expected at most 100000 hosts"),
        ("- {name: 'n[1-2]', address: a}\n", "expected 2 addresses; got 1"),
        ("hosts: 3\n", "hosts.yaml:1:8: hosts: expected a list; got 3"),
    ],
)
def test_invalid_hosts_file_error_gives_cause_and_location(tmp_path, text, message):
    with pytest.raises(ScenarioError) as raised:
        load_hosts(write(tmp_path, text))
    assert message in str(raised.value)
    assert str(raised.value).count("expected") <= 1, "one mistake is one problem"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("me@a:2222\nme@b:22", [("me@a", "me@a", 2222), ("me@b", "me@b", 22)]),
        ("a port=2222 user=me", [("a", "me@a", 2222)]),
        ("a:2201\na:2202", [("a port 2201", "a", 2201), ("a port 2202", "a", 2202)]),
        ("- {name: a, port: 23}\n- {name: b, address: 'me@c:24'}", [("a", "a", 23), ("b", "me@c", 24)]),
    ],
)
def test_a_port_is_no_number_of_ranks(tmp_path, text, expected):
    hosts = load_hosts(write(tmp_path, text))
    assert [(host.name, host.address, host.port) for host in hosts.hosts] == expected
    assert {host.ranks for host in hosts.hosts} == {1}
    assert HostsFile.from_document(hosts.document()).hosts == hosts.hosts


def test_ambiguous_port_or_rank_count_reports_how_it_was_read(tmp_path):
    assert "read as port 2222" in load_hosts(write(tmp_path, "a:2222")).guesses[0]
    assert "read as 22 ranks" in load_hosts(write(tmp_path, "a:22")).guesses[0]
    assert not load_hosts(write(tmp_path, "a:4")).guesses


def test_says_that_a_file_is_missing(tmp_path):
    with pytest.raises(ScenarioError, match=r"nowhere: cannot be read: No such file"):
        load_hosts(tmp_path / "nowhere")


def test_says_that_ranks_do_not_fit(tmp_path):
    hosts = load_hosts(write(tmp_path, "a:2\nb\n"))
    with pytest.raises(ScenarioError, match=r"expected room for 5 ranks, servers included; there is room for 3"):
        hosts.place(5)
    hosts = load_hosts(write(tmp_path, "- {name: a, ranks: [0, 7]}\n"))
    with pytest.raises(ScenarioError, match=r"a: expected ranks of 0 to 4; got 7"):
        hosts.place(5)
