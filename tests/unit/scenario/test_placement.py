"""scenario.placement: the scenario's hosts against those of a hosts file."""

import pytest

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.cluster.hosts import load_hosts
from psgdsim.scenario.cluster.placement import place_ranks, placement_warnings

PAIRS = "hosts.ranks_per_host=2"
LEADERS = "strategy={kind: all_reduce, algorithm: leaders, group_size: 2}"
SERVER = "strategy={kind: parameter_server}"


@pytest.fixture
def settle(tiny, tmp_path):
    def settle(text, *changes):
        (tmp_path / "hosts").write_text(text)
        given = scenario.read(tiny, ["world_size=4", *changes]), load_hosts(tmp_path / "hosts")
        return "".join(host.name for host in place_ranks(*given)), [
            line.split(": ")[1] for line in placement_warnings(*given)
        ]

    return settle


def test_a_run_says_where_ranks_live_otherwise_than_in_a_simulation(settle):
    assert settle("a\nb\nc\nd") == ("abcd", [])
    assert settle("a:2\nb:2", PAIRS) == ("aabb", [])
    assert settle("a:3\nb:3", PAIRS)[1] == [
        "ranks 0 and 2 share a, but no host in a simulation",
        "ranks 2 and 3 are on a and b, but on one host in a simulation",
    ]


def test_groups_stay_on_one_machine_if_there_is_room(settle):
    assert settle("a:3\nb:3", PAIRS, LEADERS) == ("aabb", [])
    places, said = settle("a:3\nb", LEADERS)
    assert (places, said[-1]) == ("aaab", "ranks 2 and 3 are on a and b, but in one group (strategy.group_size)")


def test_a_machine_gets_the_ranks_of_the_host_that_it_stands_for(settle):
    text = "- {name: a, stands_for: host1}\n- {name: b, stands_for: [host0]}\n- c"
    assert settle(text, PAIRS, SERVER) == ("bbaac", [])
    assert settle(text, PAIRS, SERVER, "hosts.servers=beside") == ("bbaab", [])


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("- {name: a, stands_for: hots1}", "a: stands_for: the scenario has no host 'hots1'; did you mean 'host1'"),
        ("- {name: a, stands_for: host1}\n- {name: b, ranks: [1]}", "rank 1 lives on 'b' already"),
        ("- {name: a, stands_for: host1, ranks: 2}", "expected either ranks or stands_for"),
        ("- {name: a, stands_for: 1}", "expected the name of a host of the scenario"),
        ("- {name: a, stands_for: host1}", "expected room for 4 ranks"),
    ],
)
def test_a_mistake_is_named(settle, text, error):
    with pytest.raises(ScenarioError, match=error):
        settle(text)
