"""The trade-off in the summary of a run with redundancy, against runs of a ring."""

import pytest
from builders.scenarios import star

import psgdsim
from psgdsim.report.summary import summary_rows

CCDC = {"kind": "coded_shuffle", "redundancy": 2}
LARGE = {"kind": "sized", "num_params": 3_000_000}
SAVING = "1.3 times fewer bytes than a ring, for 2 times the computation"


@pytest.mark.parametrize(
    ("strategy", "settings", "text"),
    [
        (CCDC, {}, SAVING),
        (CCDC, {"model": LARGE, "data": "none"}, SAVING),
        (CCDC, {"timed_as": {"parameters": 3_000_000}}, SAVING),
        (CCDC, {"world_size": 4}, "times fewer bytes than 4 rings, for 2 times the computation"),
        ({"kind": "all_reduce", "redundancy": 3}, {}, "about as many bytes as a ring, and 3 times the computation"),
        # 4 steps of 3 sums and 3 steps of 3 models, against 4 steps of 4 gradients
        ({"kind": "gradient_coding", "stragglers": 1}, {"compute": "1 ms"}, "1.3 times as many bytes as a ring, and 2"),
    ],
)
def test_the_ring_s_bytes_are_those_of_a_run(tiny, tmp_path, strategy, settings, text):
    tiny["topology"] = star("1 Gbit/s", "1 ms")
    ring = psgdsim.run(tiny | settings, out=tmp_path / "ring", quiet=True).summary
    coded = psgdsim.run(tiny | settings | {"strategy": strategy}, out=tmp_path / "coded", quiet=True).summary
    ring_nbytes = ring["bytes"]["payload_total"] * coded.get("num_models", 1)
    assert coded["versus_ring"]["ring_payload_total"] == ring_nbytes
    assert coded["versus_ring"]["bytes_ratio"] == coded["bytes"]["payload_total"] / ring_nbytes
    assert text in summary_rows(coded, {})["trade-off"]
    assert "versus_ring" not in ring


@pytest.mark.parametrize(("multicast", "num_receivers"), [("native", 2), ("relay", 3)])
def test_the_copies_of_a_multicast_count(multicast, num_receivers, tiny, tmp_path):
    topology = star("1 Gbit/s", "1 ms", multicast=multicast)
    coded = psgdsim.run(tiny | {"strategy": CCDC, "topology": topology}, out=tmp_path, quiet=True).summary
    sent_once = coded["bytes"]["payload_total"] / coded["versus_ring"]["ring_payload_total"]
    assert coded["versus_ring"]["bytes_ratio"] == pytest.approx(num_receivers * sent_once)


def test_a_codec_s_saving_is_not_credited_to_redundancy_alone():
    summary = {"versus_ring": {"computation_ratio": 2.25, "bytes_ratio": 0.125}}
    text = summary_rows(summary, {"codec": {"kind": "qsgd"}})["trade-off"]
    assert text == "8 times fewer bytes than a ring without a codec, for 2.25 times the computation"
