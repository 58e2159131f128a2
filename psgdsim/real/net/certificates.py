"""Create a certificate authority and signed machine certificates, in files or from a secret."""

from __future__ import annotations

import hmac
import re
import secrets
import ssl
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from psgdsim.base.errors import PsgdsimError, explain_os_error
from psgdsim.real.net.tls import CERT_FILES, read_context

AUTHORITY_DAYS: Final = 7300

_AUTHORITY_FILES: Final = ("ca.pem", "ca.key")
_MACHINE_NAME: Final = re.compile(r"\w[\w.@-]{0,63}", re.ASCII)

_ValidityPeriod = tuple[datetime, datetime]

_ALWAYS_VALID: Final = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, tzinfo=UTC)
"""A secret does not expire, and works however wrong a machine's clock is."""


class _TlsIdentity(NamedTuple):
    """A certificate and its key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    def as_pem(self) -> tuple[bytes, bytes]:
        """Return the certificate and the key in PEM format."""
        pem = serialization.Encoding.PEM
        key = self.key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        return self.certificate.public_bytes(pem), key


def make_certificates(folder: Path, names: Sequence[str], days: int) -> list[Path]:
    """Create and return one certificate folder per name, readable only by this user.

    Args:
        folder: the parent folder, which also holds the authority; an existing authority is reused.
        names: the machine names.
        days: how long the certificates are valid.

    Raises:
        PsgdsimError: a name is not valid or has a certificate already, or the folder cannot be used.
    """
    paths = [folder / name for name in dict.fromkeys(names)]
    try:
        for name in names:
            _check_name(folder, name)
        authority = _ensure_authority(folder)
        for path in paths:
            _write_machine_files(path, path.name, _next_days(days), authority)
    except OSError as error:
        raise PsgdsimError(f"{error.filename or folder}: {error.strerror}") from None
    return paths


def context_from_secret(secret: bytes, *, is_acceptor: bool) -> ssl.SSLContext:
    """Return an SSL context that trusts exactly the processes that know a random secret.

    Python's `ssl` has no pre-shared keys before 3.13. So each process derives the same authority from the secret, and
    signs a new certificate for itself.
    """
    # One bit fewer than the curve's 256 keeps the number below the curve's order.
    number = int.from_bytes(hmac.digest(secret, b"psgdsim certificate authority", "sha256")) >> 1
    authority = _issue_identity("psgdsim token", ec.derive_private_key(number, ec.SECP256R1()), _ALWAYS_VALID, None)
    # `ssl` loads a key only from a file. This one is worthless after the connection's handshake.
    with explain_os_error("cannot write a temporary key for TLS"), tempfile.TemporaryDirectory() as folder:
        _write_machine_files(Path(folder), "psgdsim process", _ALWAYS_VALID, authority)
        return read_context(Path(folder), is_acceptor=is_acceptor)


def _check_name(folder: Path, name: str) -> None:
    if not _MACHINE_NAME.fullmatch(name) or name in _AUTHORITY_FILES:
        raise PsgdsimError(f"expected the name of a machine, such as node1, of at most 64 letters; got {name!r}")
    if (folder / name).exists():
        raise PsgdsimError(f"{folder / name} is there already; to renew its certificate, remove it first")


def _ensure_authority(folder: Path) -> _TlsIdentity:
    """Return the certificate authority of a folder, newly created if missing."""
    public, private = (folder / name for name in _AUTHORITY_FILES)
    if not public.exists() and not private.exists():
        authority = _issue_identity(f"psgdsim {secrets.token_hex(4)}", _new_key(), _next_days(AUTHORITY_DAYS), None)
        _write_private_files(folder, _AUTHORITY_FILES, authority.as_pem())
    unusable = PsgdsimError(f"{folder}: expected {public.name} and {private.name} as `psgdsim certs` has made them")
    try:
        certificate = x509.load_pem_x509_certificate(public.read_bytes())
        key = serialization.load_pem_private_key(private.read_bytes(), None)
    except (ValueError, TypeError, FileNotFoundError):
        raise unusable from None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise unusable
    return _TlsIdentity(certificate, key)


def _new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _next_days(days: int) -> _ValidityPeriod:
    now = datetime.now(UTC)
    return now - timedelta(days=1), now + timedelta(days=days)  # another machine's clock may be behind


def _issue_identity(
    name: str, key: ec.EllipticCurvePrivateKey, period: _ValidityPeriod, authority: _TlsIdentity | None
) -> _TlsIdentity:
    """Return the identity of a key, signed by an authority; without one, the key is an authority itself."""
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    issuer, signer = (subject, key) if authority is None else (authority.certificate.subject, authority.key)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(period[0])
        .not_valid_after(period[1])
        .add_extension(x509.BasicConstraints(ca=authority is None, path_length=None), critical=True)
        .sign(signer, hashes.SHA256())
    )
    return _TlsIdentity(certificate, key)


def _write_machine_files(folder: Path, name: str, period: _ValidityPeriod, authority: _TlsIdentity) -> None:
    """Write the `CERT_FILES` of a new identity."""
    identity = _issue_identity(name, _new_key(), period, authority)
    _write_private_files(folder, CERT_FILES, (authority.as_pem()[0], *identity.as_pem()))


def _write_private_files(folder: Path, names: Sequence[str], contents: Sequence[bytes]) -> None:
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    for name, content in zip(names, contents, strict=True):
        (folder / name).touch(mode=0o600, exist_ok=False)
        (folder / name).write_bytes(content)
