"""Ask the sites about their data before a run, because the coordinator needs their agreement to build the model.

The sites are asked three times: for an outline, so that no value leaves a site whose data does not fit the others';
for their summaries; and, given the merged summary, for the facts about their encoded samples. The workers then join
again, for the run itself.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec

from psgdsim.base.errors import DatasetError, Interrupted, ProtocolError, PsgdsimError, RankFailed
from psgdsim.base.output.log import logger
from psgdsim.base.system.signals import route_interrupts
from psgdsim.data.sites.agreement import AnySummary, SiteAgreement, SiteFacts, merge_summaries
from psgdsim.real.control import messages
from psgdsim.real.coordinator.group import ProcessGroup
from psgdsim.real.coordinator.members import MessageReceived, SignalReceived
from psgdsim.real.coordinator.membership import ProcessLayout
from psgdsim.real.coordinator.setup import (
    choose_token,
    default_commands,
    plain_layout,
    run_in_a_loop,
    with_certificates,
)
from psgdsim.real.inputs import InputDigests, expected_plugin_digests
from psgdsim.real.launchers import launch
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.schema import Scenario

T = TypeVar("T")


class SurveyResult(NamedTuple, Generic[T]):
    """What was built from the agreement, and the port on which workers that were started by hand return."""

    built: T
    port: int | None


def survey_sites(
    scenario: Scenario, text: str, hosts: HostsFile | None, build: Callable[[SiteAgreement], T]
) -> SurveyResult[T]:
    """Let the sites agree, and call `build` while they wait, so that they learn of its errors too.

    Args:
        scenario: the scenario.
        text: the scenario for the workers.
        hosts: the machines on which to start the workers, if not this one.
        build: gets the agreement.

    Raises:
        PsgdsimError: a site has not joined, cannot read its data, or has data that does not fit the other sites'.
    """
    launch.check_system(scenario.num_ranks)
    hosts = with_certificates(hosts)
    layout = plain_layout(scenario, hosts)
    if layout.is_launched or layout.starts_servers:  # only servers that are started by hand may be there already
        layout = replace(layout, num_servers=0, placement=layout.placement[: layout.world_size])
    layout = replace(layout, settings=layout.settings.model_copy(update={"collectives": "tcp"}))
    token = choose_token(scenario.real, is_launched=hosts is not None)
    survey = _SiteSurvey(layout, text, expected_plugin_digests(scenario), token)
    with route_interrupts(survey.interrupt):
        return run_in_a_loop(lambda: survey.run(build))


class _SiteSurvey:
    def __init__(self, layout: ProcessLayout, text: str, plugins: InputDigests, token: str) -> None:
        self._layout = layout
        self._text = text
        self._plugins = plugins
        self._group = ProcessGroup(layout, token=token, on_heartbeat=lambda _: None)
        self._membership = self._group.membership
        self._loop: asyncio.AbstractEventLoop | None = None
        self._signum = 0

    def interrupt(self, signum: int) -> None:
        """Let a signal end the survey; may be called from any thread, at any time."""
        self._signum = signum
        if self._loop is None:
            self._membership.events.put_nowait(SignalReceived(signum))
            return
        with contextlib.suppress(RuntimeError):  # the loop is closed: the survey has ended
            self._loop.call_soon_threadsafe(self._membership.events.put_nowait, SignalReceived(signum))

    async def run(self, build: Callable[[SiteAgreement], T]) -> SurveyResult[T]:
        """Ask the sites, and build the result; no process that was started here outlives this call."""
        self._loop, membership, is_done = asyncio.get_running_loop(), self._membership, False
        try:
            await self._group.start(default_commands())
            built = await asyncio.to_thread(build, await self._agree())
            if self._signum:
                raise Interrupted(self._signum)
            is_done = True
        except (PsgdsimError, Interrupted) as error:
            abort = messages.AbortRun(str(error)[: messages.MAX_CAUSE_LENGTH], is_heir=False)
            membership.send_all(membership.members, abort)
            raise
        finally:
            returns = is_done and not self._layout.is_launched
            await self._group.stop(timeout=launch.STOP_TIMEOUT if is_done else 0.0, is_restart=returns)
        return SurveyResult(built, self._group.port)

    async def _agree(self) -> SiteAgreement:
        merge_summaries(await self._ask("outline", AnySummary))
        summary = merge_summaries(await self._ask("summary", AnySummary))
        facts = await self._ask("facts", SiteFacts, msgspec.json.encode(summary))
        logger.info("the sites have agreed on the form of their data, and join again for the run")
        return SiteAgreement(summary, tuple(facts.values()))

    async def _ask(self, question: messages.SiteQuestion, kind: Any, agreed: bytes = b"") -> dict[str, Any]:
        """Return each site's answer by name, in the order of the ranks."""
        layout, timeout = self._layout, self._layout.settings.heartbeat_timeout
        for member in self._membership.present:
            member.channel.timeout = timeout
            for part in messages.split_into_parts("site", agreed) if agreed else ():
                member.channel.post(part)
            request = messages.SiteRequest(question, member.rank, member.site, self._text, timeout, self._plugins)
            member.channel.post(request)
        assemblers = [messages.PartAssembler() for _ in layout.sites]
        answers: dict[int, Any] = {}
        while len(answers) < len(layout.sites):
            event = await self._next_event()
            if not isinstance(event.message, messages.DataPart) or event.member.is_server:
                raise event.to_error()
            if (data := assemblers[event.member.rank].add(event.message)) is not None:
                answers[event.member.rank] = _decode(data, kind, event.member.name)
        return {name: answers[rank] for rank, name in enumerate(layout.sites)}

    async def _next_event(self) -> MessageReceived:
        try:
            event = await self._group.supervisor.next_event()
        except RankFailed:
            if failure := next((member.failure for member in self._membership.present if member.failure), None):
                raise DatasetError(failure) from None
            raise
        if not isinstance(event, MessageReceived):
            raise event.to_error()
        return event


def _decode(data: bytearray, kind: Any, sender: str) -> Any:
    try:
        return msgspec.json.decode(data, type=kind)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ProtocolError(f"{sender}: its answer about its data: {error}") from None
