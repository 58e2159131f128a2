"""`psgdsim server` with clients that are started by hand."""

from __future__ import annotations

import json
import re
import subprocess

import pytest

from psgdsim.cli import main, output

pytestmark = pytest.mark.real

FLAGS = "--node_count 2 --batch_size 32 --codec ps --set model=softmax_regression --set max_steps=3 --json"


def test_a_parameter_server_needs_no_client(bin_folder, tmp_path, capsys, monkeypatch):
    clients = []

    def start_clients(line):
        if invitation := re.match(r"waiting for 2 workers: psgdsim (client .*),", line):
            command = [bin_folder / "psgdsim", *invitation[1].split()]
            clients.extend(subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for _ in range(2))

    def summary_of(mode):
        any_port = "--set real.port=0 --set real.join_timeout=60s"
        with pytest.raises(SystemExit):
            main(["server", *FLAGS.split(), *any_port.split(), "--mode", mode, "--out", str(tmp_path / mode)])
        return json.loads(capsys.readouterr().out)

    monkeypatch.setattr(output, "print_message", start_clients)
    real, simulated = summary_of("real"), summary_of("sim")
    assert sorted(client.communicate()[0][:11] for client in clients) == ["rank 0 of 3", "rank 1 of 3"]
    assert (real["status"], real["bytes"]["total"]) == ("completed", simulated["bytes"]["total"])
    assert real["final"]["test_loss"] == pytest.approx(simulated["final"]["test_loss"])
