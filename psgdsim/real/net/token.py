"""The token: the secret that all processes of a run prove to each other, and from which their keys follow."""

from __future__ import annotations

import itertools
import os
import secrets
from pathlib import Path
from typing import Final

from psgdsim.base.errors import ScenarioError, format_count
from psgdsim.base.system import private_files, shell
from psgdsim.real.net import tls

TOKEN_VARIABLE: Final = "PSGDSIM_TOKEN"  # noqa: S105 - the name of the variable, not a token

TOKEN_FILE: Final = "~/.psgdsim/token"  # noqa: S105 - likewise
"""The user's own token. No variable moves the file, because a batch job and a terminal must find the same one."""

MIN_TOKEN_LENGTH: Final = 20

WRONG_TOKEN_ADVICE: Final = (
    f"set {TOKEN_VARIABLE} to the same text on both sides, or on neither and copy the coordinator's {TOKEN_FILE}"
)

_MIN_DISTINCT_PAIRS: Final = 14
"""A repeated word has few distinct pairs of neighbouring characters; a random token has hardly any pair twice."""

_EXAMPLE: Final = "such as the output of `openssl rand -hex 32`"


def new_token() -> str:
    """Return a random token."""
    return secrets.token_hex(32)


def environment_token() -> str:
    """Return the token in the environment, or an empty text; raise `ScenarioError` if it could be guessed."""
    token = os.environ.get(TOKEN_VARIABLE, "").strip()
    if token:
        _refuse_guessable(token, TOKEN_VARIABLE, f"or unset it to use {TOKEN_FILE}")
    return token


def is_own_token_used() -> bool:
    """Whether processes that are started separately take their token from `TOKEN_FILE`."""
    return not environment_token() and not tls.has_certificates()


def shared_token() -> str:
    """Return the token of processes that are started separately: the environment's, or else the user's own.

    Certificates take the place of the user's own token, so the result is then empty.

    Raises:
        ScenarioError: the token could be guessed, or its file cannot be used.
    """
    if not is_own_token_used():
        return environment_token()
    try:
        return _read_or_create(Path(TOKEN_FILE).expanduser())
    except (OSError, RuntimeError, UnicodeError) as error:  # `expanduser` raises RuntimeError without a home
        reason = getattr(error, "strerror", None) or error
        raise ScenarioError(
            f"{TOKEN_FILE}: cannot be used: {reason}; set {TOKEN_VARIABLE} for all processes to a token, {_EXAMPLE}"
        ) from None


def _read_or_create(file: Path) -> str:
    if not file.exists():
        private_files.create_once(file, f"{new_token()}\n")
    if not private_files.is_private(file):
        raise ScenarioError(
            f"{file}: expected a file of yours that no other user can access; delete it to get a new token, or run "
            f"chmod 600 {shell.quote(str(file))}"
        )
    token = file.read_text(encoding="utf-8-sig").strip()
    _refuse_guessable(token, str(file), "or delete the file to get a new one")
    return token


def _refuse_guessable(token: str, place: str, alternative: str) -> None:
    """Raise `ScenarioError` for a weak token: a recorded handshake lets an eavesdropper test guesses offline."""
    if len(token) < MIN_TOKEN_LENGTH:
        got = format_count(len(token), "character")
    elif len(set(itertools.pairwise(token))) < _MIN_DISTINCT_PAIRS:
        got = "a text that repeats itself"
    else:
        return
    raise ScenarioError(
        f"{place}: expected at least {MIN_TOKEN_LENGTH} random characters; got {got}: use a token {_EXAMPLE}, "
        f"{alternative}"
    )
