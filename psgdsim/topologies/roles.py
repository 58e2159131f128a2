"""Host roles (worker, server, relay), shared by hosts files and `hosts.kinds`."""

from __future__ import annotations

from typing import Annotated, Final

from pydantic import BeforeValidator, WithJsonSchema

from psgdsim.base.errors import format_value

WORKER: Final = "worker"
SERVER: Final = "server"
RELAY: Final = "relay"

_ALL_ROLES: Final = (WORKER, SERVER, RELAY)


def read_roles(value: object) -> tuple[str, ...]:
    """Return the roles in a list or a text.

    Example:
        >>> read_roles("relay, server")
        ('server', 'relay')
    """
    names = [name.strip() for name in value.split(",")] if isinstance(value, str) else value
    if not isinstance(names, list | tuple) or not names or not all(name in _ALL_ROLES for name in names):
        raise ValueError(
            f"expected worker, server, relay, or a list such as [server, relay]; got {format_value(value)}"
        )
    if WORKER in names and SERVER in names:
        raise ValueError("expected worker or server; got both. Servers without a host of their own follow the workers")
    return tuple(role for role in _ALL_ROLES if role in names)


Roles = Annotated[
    tuple[str, ...],
    BeforeValidator(read_roles),
    WithJsonSchema({"anyOf": [{"enum": list(_ALL_ROLES)}, {"type": "array", "items": {"enum": list(_ALL_ROLES)}}]}),
]
