"""`psgdsim certs`: what it makes, who can read it, and one clear error for each mistake."""

import shutil

import pytest
from cryptography import x509
from harness.marks import needs_unix
from msgspec.structs import replace

from psgdsim.base.errors import ProtocolError, PsgdsimError
from psgdsim.base.system.platforms import IS_WINDOWS
from psgdsim.cli.certs import certs
from psgdsim.real.doctor.examine import HostReport
from psgdsim.real.doctor.facts import Facts
from psgdsim.real.doctor.findings import diagnose
from psgdsim.real.doctor.reachability import ConnectResult
from psgdsim.real.net import tls
from psgdsim.scenario.cluster.hosts import Host


def test_machines_that_are_added_later_have_the_same_authority_and_never_its_key(tmp_path, capsys):
    certs(tmp_path)
    authority = x509.load_pem_x509_certificate((tmp_path / "ca.pem").read_bytes())
    certs(tmp_path, ["node1"], days=30)
    assert capsys.readouterr().out.split() == [str(tmp_path / "all"), str(tmp_path / "node1")]
    found = x509.load_pem_x509_certificate((tmp_path / "node1" / "cert.pem").read_bytes())
    found.verify_directly_issued_by(authority)
    assert (found.not_valid_after_utc - found.not_valid_before_utc).days == 31
    assert not found.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert sorted(path.name for path in (tmp_path / "node1").iterdir()) == ["ca.pem", "cert.pem", "key.pem"]
    assert IS_WINDOWS or {path.stat().st_mode & 0o077 for path in tmp_path.rglob("*")} == {0}


@pytest.mark.parametrize(
    ("folder", "name", "error"),
    [
        (".", "all", "all is there already; to renew"),
        (".", "../up", "expected the name of a machine"),
        ("all", "node1", "expected ca.pem and ca.key as `psgdsim certs` has made them"),
        ("ca.pem", "node1", "ca.pem: .*exists"),
    ],
)
def test_nothing_is_overwritten(tmp_path, folder, name, error):
    certs(tmp_path)
    with pytest.raises(PsgdsimError, match=error):
        certs(tmp_path / folder, [name])


@pytest.mark.parametrize(("folder", "error"), [(".", "cannot read cert.pem"), ("one", "does not belong to the others")])
def test_certificates_that_cannot_be_used_are_an_error(tmp_path, monkeypatch, folder, error):
    certs(tmp_path, ["one", "other"])
    shutil.copy(tmp_path / "other" / "key.pem", tmp_path / "one")
    monkeypatch.setenv("PSGDSIM_CERTS", str(tmp_path / folder))
    with pytest.raises(ProtocolError, match=f"PSGDSIM_CERTS=.*: expected a folder with .*{error}"):
        tls.load_context(is_acceptor=True)


@needs_unix("ssh")
def test_hosts_look_where_this_machine_does_unless_they_name_a_folder(monkeypatch):
    monkeypatch.setenv("PSGDSIM_CERTS", "/shared")
    hosts = Host(name="a"), Host(name="b", environment={"PSGDSIM_CERTS": "/own"})
    assert [tls.with_certificates(host).environment["PSGDSIM_CERTS"] for host in hosts] == ["/shared", "/own"]


def test_the_doctor_names_the_machine_with_the_wrong_certificate_and_no_other():
    facts, refused = Facts("m", "", {}, 1, 0, False, []), ConnectResult("untrusted", "its certificate is refused")
    good = HostReport(Host(name="good"), facts=facts, home=ConnectResult(), ways={1: refused})
    bad = HostReport(Host(name="bad"), facts=replace(facts, identity="other"), home=refused, ways={0: refused})
    [found] = diagnose([good, bad], facts, 0)
    assert found.where == "bad"
    assert "`psgdsim certs`" in found.advice
