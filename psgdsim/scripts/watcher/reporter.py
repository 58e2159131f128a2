"""The rank's end of the pipes to psgdsim: send the record in pieces, and listen for the stop request."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Hashable
from contextlib import suppress
from typing import BinaryIO

import msgspec

from psgdsim.base.system.processes import kill_group
from psgdsim.base.system.streams import reserve_stdin, reserve_stdout
from psgdsim.scripts.messages import RankExit, ScriptJob, WatcherReport
from psgdsim.scripts.record import RankRecord, RecordedGroup, SourceLine, StepPattern


class ScriptRefused(BaseException):
    """The script does something that cannot be timed. Not an `Exception`, which the script might catch."""


class RecordReporter:
    """Takes over standard input and output; the script prints to standard error's file, and reads nothing.

    Attributes:
        job: the script to run, and its settings.
        pending: the part of the record that has not been sent yet.
        must_stop: whether psgdsim needs no further step.
    """

    def __init__(self) -> None:
        self._pipe = reserve_stdout()
        commands = reserve_stdin()
        self.job = msgspec.json.decode(commands.readline(), type=ScriptJob)
        os.environ.update(self.job.variables)
        self.pending = RankRecord(int(os.environ["RANK"]))
        self.must_stop = False
        self._indices: dict[type, dict[Hashable, int]] = {RecordedGroup: {}, SourceLine: {}, tuple: {}}
        self._seen_notes: set[str] = set()
        self._lock = threading.Lock()  # callbacks may run in other threads
        self._pid = os.getpid()
        threading.Thread(target=self._listen_for_stop, args=(commands,), daemon=True).start()

    def _listen_for_stop(self, commands: BinaryIO) -> None:
        while commands.readline():
            self.must_stop = True
        kill_group(self._pid)  # with the workers of its data loaders
        os._exit(1)

    def index_of(self, item: RecordedGroup | SourceLine | StepPattern) -> int:
        """Return the index of a group, a line or a pattern in the record, adding the item if new."""
        known = self._indices[type(item)]
        with self._lock:
            if item not in known:
                known[item] = len(known)
                self._add_pending(item)
        return known[item]

    def _add_pending(self, item: RecordedGroup | SourceLine | StepPattern) -> None:
        if isinstance(item, RecordedGroup):
            self.pending.groups.append(item)
        elif isinstance(item, SourceLine):
            self.pending.lines.append(item)
        else:
            self.pending.patterns.append(item)

    def add_note(self, text: str) -> None:
        """Add a note for the user, unless the same text was added before."""
        if text not in self._seen_notes:
            self._seen_notes.add(text)
            self.pending.notes.append(text)

    def send(self, ending: RankExit | None = None, port: int | None = None) -> None:
        """Send the pending part of the record, and the script's ending or the rendezvous port if given."""
        if os.getpid() != self._pid:  # a fork of the script's
            return
        with self._lock:
            pending, self.pending = self.pending, RankRecord(self.pending.rank)
        with suppress(ValueError, AttributeError):  # the script may have closed or replaced it
            sys.stdout.flush()
        self._pipe.write(msgspec.json.encode(WatcherReport(pending, ending, port)).decode() + "\n")
