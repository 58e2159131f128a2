"""real.net.token: every run has a secret that others can neither read nor guess."""

from __future__ import annotations

import base64
import os
import random
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.marks import needs_unix

from psgdsim.base.errors import ScenarioError
from psgdsim.real.coordinator.setup import choose_token
from psgdsim.real.net.certificates import make_certificates
from psgdsim.real.net.token import new_token, shared_token
from psgdsim.scenario.fields import RealMode

BY_HAND = RealMode(processes="manual")


@pytest.fixture(autouse=True)
def token_file(tmp_path, monkeypatch):
    for name in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(name, str(tmp_path))
    for name in ("PSGDSIM_TOKEN", "PSGDSIM_CERTS"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path / ".psgdsim" / "token"


def test_processes_that_start_at_once_get_the_same_new_token(token_file):
    with ThreadPoolExecutor(8) as pool:
        tokens = set(pool.map(lambda _: shared_token(), range(8)))
    assert tokens == {choose_token(BY_HAND, is_launched=False)} == {token_file.read_text().strip()}
    assert len(tokens.pop()) == 64
    assert list(token_file.parent.iterdir()) == [token_file]


@needs_unix("modes of files")
def test_the_file_is_private_under_any_umask_and_refused_once_it_is_not(token_file):
    umask = os.umask(0)
    try:
        shared_token()
    finally:
        os.umask(umask)
    assert [path.stat().st_mode & 0o777 for path in (token_file.parent, token_file)] == [0o700, 0o600]
    token_file.chmod(0o640)
    with pytest.raises(
        ScenarioError, match=r"token: expected a file of yours that no other user can access.*chmod 600"
    ):
        shared_token()


def test_processes_that_the_coordinator_starts_get_a_token_of_that_run_alone(token_file):
    assert choose_token(RealMode(), is_launched=False) != choose_token(RealMode(), is_launched=False)
    assert not token_file.exists()


def test_a_token_means_the_same_however_it_was_saved(token_file, monkeypatch):
    token = shared_token()
    token_file.write_bytes(f"\ufeff{token}\r\n".encode())
    assert shared_token() == token
    token_file.unlink()
    monkeypatch.setenv("PSGDSIM_TOKEN", f"{token}\n")
    assert shared_token() == token
    assert not token_file.exists()


@pytest.mark.parametrize("token", ["1", "choose-a-secret", "0" * 64, "password" * 4, "1234567890" * 3])
def test_a_guessable_token_is_refused_without_being_shown(token, token_file, monkeypatch):
    shared_token()
    token_file.write_text(token)
    with pytest.raises(ScenarioError, match="token: expected at least 20 random characters"):
        shared_token()
    monkeypatch.setenv("PSGDSIM_TOKEN", token)
    with pytest.raises(ScenarioError, match=r"PSGDSIM_TOKEN: expected at least 20 random .*openssl") as error:
        choose_token(RealMode(), is_launched=False)
    assert token == "1" or token not in str(error.value)


def test_the_usual_random_tokens_are_accepted(monkeypatch):
    rng = random.Random(0)
    for _ in range(300):
        data = rng.randbytes(16)
        for token in (data.hex(), base64.b64encode(data).decode(), str(uuid.UUID(bytes=data))):
            monkeypatch.setenv("PSGDSIM_TOKEN", token)
            assert shared_token() == token


def test_a_home_that_cannot_be_written_names_the_variable(token_file):
    token_file.parent.write_text("not a folder")
    with pytest.raises(ScenarioError, match=r"~/.psgdsim/token: cannot be used: .*set PSGDSIM_TOKEN"):
        shared_token()


def test_certificates_replace_the_users_token_and_cannot_do_without_tls(token_file, tmp_path, monkeypatch):
    monkeypatch.setenv("PSGDSIM_CERTS", str(make_certificates(tmp_path / "certs", ["here"], 1)[0]))
    assert shared_token() == ""
    assert not token_file.exists()
    monkeypatch.setenv("PSGDSIM_TOKEN", token := new_token())
    assert shared_token() == token
    with pytest.raises(ScenarioError, match=r"real\.encrypt: expected true beside PSGDSIM_CERTS"):
        choose_token(RealMode(encrypt=False), is_launched=False)
