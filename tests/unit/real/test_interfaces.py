"""real.net.interfaces: `real.host` may name an interface."""

import pytest

from psgdsim.base.errors import ScenarioError
from psgdsim.base.system import interfaces


@pytest.mark.skipif("lo" not in interfaces.interface_names(), reason="needs an interface called lo")
def test_interface_name_resolves_to_its_address_and_hosts_pass_through():
    assert list(map(interfaces.resolve_interface, ("lo", "localhost", "::"))) == ["127.0.0.1", "localhost", "::"]


def test_an_interface_without_an_address_is_an_error(monkeypatch):
    monkeypatch.setattr(interfaces, "interface_names", lambda: ["unplugged0"])
    with pytest.raises(ScenarioError, match="interface unplugged0 has no address"):
        interfaces.resolve_interface("unplugged0")
