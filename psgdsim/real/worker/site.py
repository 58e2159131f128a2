"""A worker at a site: what it tells the coordinator about its data, and what it keeps to itself."""

from __future__ import annotations

import contextlib
import os
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from psgdsim.base.errors import (
    CodecError,
    DatasetError,
    PeerLost,
    ProtocolError,
    PsgdsimError,
    RecvTimeout,
    SiteError,
    error_location,
    format_error,
)
from psgdsim.base.output.log import logger
from psgdsim.base.system import shell
from psgdsim.base.system.user_cache import user_cache_folder
from psgdsim.data.report import source_lines, source_warnings
from psgdsim.data.sites.agreement import AnySummary, SiteFacts
from psgdsim.real import inputs
from psgdsim.real.control import messages
from psgdsim.real.launchers import launch
from psgdsim.real.net.connection import ConnectionEnded
from psgdsim.real.worker.permissions import WorkerPermissions, describe_inputs
from psgdsim.scenario.building.sites import OpenSite
from psgdsim.scenario.load import loads

_HARMLESS_ERRORS: Final = (PeerLost, RecvTimeout, ProtocolError, ConnectionEnded, CodecError)
"""The errors whose messages never quote a sample."""


class WorkerSite:
    """The site of a worker's process, once the coordinator has named it.

    Args:
        is_watched: whether the process's output stays on its machine; a launcher takes it to the coordinator.
        permissions: the limits that the owner has set. Files are limited only in a watched process: a coordinator
            that can start processes on a machine can read its files anyway.
        name: the name that the owner has given; the process then takes part only as that site.

    Attributes:
        name: the site's name; empty for a server, and in a run without sites.
    """

    def __init__(
        self, *, is_watched: bool = True, permissions: WorkerPermissions | None = None, name: str = ""
    ) -> None:
        self.name = name
        self._is_watched = is_watched
        self._permissions = permissions or WorkerPermissions()
        self._details_place = "its output"
        self._open: OpenSite | None = None
        self._described_inputs = ""

    def become(self, name: str) -> None:
        """Take a site's name, unless the process has one, and keep all further output on this machine."""
        if name and not self.name and not self._is_watched:
            self._details_place = _divert_output(name)
        self.name = self.name or name

    @property
    def _is_independent(self) -> bool:
        """Whether this process is a site that its owner has started, and not the coordinator."""
        return bool(self.name) and self._is_watched

    def may_write(self, folder: str) -> bool:
        """Whether the process may save its last steps in a folder that the coordinator names."""
        return not self._is_independent or self._permissions.covers(Path(folder))

    def check_text(self, text: str) -> None:
        """Raise `SiteError` if the coordinator's scenario must not be loaded, which would import its plugins."""
        if self._permissions.pinned_file:
            with self._naming_site():
                self._permissions.check_pinned(text)
        elif self._is_independent:
            with self._naming_site():
                self._permissions.check_plugins(text)

    def check_files(self, text: str, rank: int) -> None:
        """Load a scenario that has passed `check_text`; show the files that this site reads, or raise `SiteError`."""
        if not self._is_independent:
            return
        scenario = loads(text)
        with self._naming_site():
            if scenario.data.sites[rank : rank + 1] != (self.name,):
                raise SiteError(f"the scenario does not have this site as rank {rank} in data.sites")
            if not self._permissions.pinned_file:
                self._permissions.check_files(scenario, self.name)
        if (description := describe_inputs(scenario, self.name)) != self._described_inputs:
            logger.info(description)
            self._described_inputs = description

    @contextlib.contextmanager
    def _naming_site(self) -> Iterator[None]:
        try:
            yield
        except SiteError as error:
            if not self.name:  # any worker can pin a scenario
                raise
            raise SiteError(f"site {self.name}: {error.public}", f"site {self.name}: {error}") from None

    def answer(self, request: messages.SiteRequest, agreed: bytes) -> bytes:
        """Return the answer to one of the coordinator's questions; `agreed` has the merged answers to the last."""
        if self._open is None or request.question == "outline":
            self._open = self._open_files(request)
        site = self._open
        if request.question == "outline":
            return msgspec.json.encode(site.summary.outline())
        if request.question == "summary":
            return msgspec.json.encode(site.summary)
        self._open = None
        return msgspec.json.encode(self._report_facts(site, msgspec.json.decode(agreed, type=AnySummary)))

    def _open_files(self, request: messages.SiteRequest) -> OpenSite:
        self.check_text(request.scenario)
        for mismatch in inputs.find_mismatches(request.plugins, inputs.plugin_digests(request.plugins)):
            raise SiteError(mismatch.message(f"site {self.name}"))
        self.check_files(request.scenario, request.rank)
        return OpenSite(loads(request.scenario), request.rank)

    def _report_facts(self, site: OpenSite, summary: AnySummary) -> SiteFacts:
        """Encode the samples, show at the site what was guessed about them, and return the facts to send."""
        data, facts = site.encode(summary)
        assert data.source is not None
        logger.info(f"site {self.name} has {facts.num_train:,} training and {facts.num_test:,} test samples")
        for line in (*source_lines(data.source), *source_warnings(data.source)):
            logger.info(f"data: {line}")
        return facts

    def public_message(self, error: BaseException) -> str:
        """Return what others may learn of an error; a site shows the rest in its own output."""
        if isinstance(error, SiteError):
            logger.warning(str(error))
            return error.public
        if not self.name or isinstance(error, _HARMLESS_ERRORS):
            return format_error(error)
        if not isinstance(error, PsgdsimError):
            traceback.print_exception(error)
        return self.withhold(format_error(error), f"site {self.name}: {_describe_without_text(error)}")

    def withhold(self, message: str, public: str) -> str:
        """Show a message that may quote samples at the site, and return one that says where it is."""
        logger.warning(message)
        return f"{public}; the reason may quote samples, so it stays at the site, in {self._details_place}"


def _describe_without_text(error: BaseException) -> str:
    """Return the type and the place of an error, or of the error in the user's code that has caused it."""
    cause = error
    while isinstance(cause, PsgdsimError) and cause.__cause__ is not None:
        cause = cause.__cause__
    if isinstance(cause, DatasetError):
        return "its data cannot be read"
    return f"{type(cause).__name__} was raised{'' if isinstance(cause, PsgdsimError) else error_location(cause)}"


def keep_rank(rank: int) -> None:
    """Let this process ask for the same rank whenever it joins again, because the data belongs to the rank."""
    os.environ[launch.RANK_VARIABLE] = str(rank)


def _divert_output(name: str) -> str:
    """Send this process's output to a file, and return the file's name for messages."""
    path, descriptor = Path(os.devnull), None
    if (cache := user_cache_folder()) is not None:
        with contextlib.suppress(OSError):
            (cache / "psgdsim").mkdir(parents=True, exist_ok=True)
            log = cache / "psgdsim" / f"site_{name}.log"
            path, descriptor = log, os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    target = os.open(os.devnull, os.O_WRONLY) if descriptor is None else descriptor
    for number, stream in enumerate((sys.stdout, sys.stderr), start=1):
        with contextlib.suppress(OSError, AttributeError):
            stream.flush()
            os.dup(number)  # a launcher may take the end of the output for the end of the process
        os.dup2(target, number)
    return f"the output of `psgdsim check --site {shell.quote(name)}`" if descriptor is None else str(path)
