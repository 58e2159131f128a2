"""The laws of `Node`, as programs: both drivers must obey them.

A scenario with this module among its `plugins` runs one as `strategy: {kind: node_law, law: NAME}`, and those about a
lost rank as `{kind: loss_law, law: NAME}`; the run fails if the law is broken.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Annotated, Any
from weakref import WeakKeyDictionary

from pydantic import Field

from psgdsim.base.errors import PeerLost, RecvTimeout, name_hint
from psgdsim.core.node import Job, Kernel, Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies import Models, Recovery
from psgdsim.strategies.base import Strategy, register_strategy

Law = Callable[[Node], Coroutine[Any, Any, None]]

LAWS: dict[str, Law] = {}
"""All laws by name; each is a program that every worker runs, and raises if the law is broken."""

SERVER_PARTS: dict[str, Law] = {}
"""What servers run of a law, by its name; of others, nothing."""

EPILOGUES: dict[str, Law] = {}
"""What belongs to a law, by its name, but comes after the last step."""

STEP_ENDS: dict[str, Callable[[Node, bool], None]] = {}
"""What belongs to a law, by its name, and comes after each step but the last by number; told if the run goes on."""


def law(program: Law) -> Law:
    """Add a program to the laws, under its own name."""
    LAWS[program.__name__] = program
    return program


def expect(got: object, expected: object) -> None:
    """Raise unless two things are equal.

    Raises:
        AssertionError: says both.
    """
    if got != expected:
        raise AssertionError(f"expected {expected!r}; got {got!r}")


def _filled(number: float, size: int = 3) -> Any:
    import jax.numpy as jnp

    return jnp.full((size,), number, jnp.float32)


FILL = Kernel("fill", _filled)
"""`(number, size=3)`: a vector of one number."""

DOUBLE = Kernel("double", lambda tree: {name: 2 * leaf for name, leaf in tree.items()})
"""`(dict of values)`: twice each."""


async def numbers(node: Node, value: Any) -> list[float]:
    """Return the numbers of a vector."""
    return [float(number) for number in await node.read(value)]


# --- messages, kernels and time ---------------------------------------------------------------------------------------


@law
async def ranks_are_counted_from_zero(node: Node) -> None:
    """Those of the workers, and then those of the servers."""
    expect(0 <= node.rank < node.world_size, True)
    expect(node.role, "worker")
    expect(list(node.servers), [node.world_size + number for number in range(node.num_servers)])
    for server in node.servers:
        await node.send(server, node.rank, tag="to a server")
        expect((await node.recv(server, tag="from a server")).payload, "server")


async def _answer_all(node: Node) -> None:
    expect(node.rank in node.servers, True)
    for rank in range(node.world_size):
        expect((await node.recv(rank, tag="to a server")).payload, rank)
        await node.send(rank, node.role, tag="from a server")


SERVER_PARTS[ranks_are_counted_from_zero.__name__] = _answer_all


@law
async def several_are_heard_and_answered_in_one_go(node: Node) -> None:
    """A receive from each of several ranks returns what comes of their messages in the order asked for."""
    for server in node.servers:
        await node.sleep(1e-3 * (node.world_size - node.rank))  # so that the last is heard first
        await node.send(server, {"x": await node.compute(FILL, node.rank)}, tag="to be doubled")
        answer = await node.recv(server, tag="doubled")
        expect(await numbers(node, answer.payload), [2.0 * (node.world_size - 1)] * 3)


async def _double_each(node: Node) -> None:
    async def take(message: Message) -> Any:
        return (await node.compute(DOUBLE, message.payload))["x"]

    workers = range(node.world_size)
    doubled = await node.recv_each(workers, take, tag="to be doubled")
    expect([await numbers(node, value) for value in doubled], [[2.0 * rank] * 3 for rank in workers])
    await node.send_each(workers, doubled[-1], tag="doubled")


SERVER_PARTS[several_are_heard_and_answered_in_one_go.__name__] = _double_each


@law
async def compute_maps_pytrees_of_values(node: Node) -> None:
    """A kernel takes and gives pytrees; `read` brings their numbers."""
    value = await node.compute(FILL, node.rank)
    doubled = await node.compute(DOUBLE, {"a": value, "b": value})
    expect(await numbers(node, doubled["b"]), [2.0 * node.rank] * 3)


@law
async def messages_carry_trees_and_plain_numbers(node: Node) -> None:
    """Dicts, lists, tuples, None, ints, floats, bools, texts and values arrive as they were sent."""
    value = await node.compute(FILL, node.rank)
    payload = {"value": value, "plain": (1, 2.5, True, None, "text"), "list": [node.rank]}
    successor, predecessor = (node.rank + 1) % node.world_size, (node.rank - 1) % node.world_size
    _, message = await node.gather(node.send(successor, payload, tag="tree"), node.recv(predecessor, tag="tree"))
    expect((message.src, message.tag), (predecessor, "tree"))
    expect(message.payload["plain"], (1, 2.5, True, None, "text"))
    expect(message.payload["list"], [predecessor])
    expect(await numbers(node, message.payload["value"]), [float(predecessor)] * 3)


@law
async def messages_of_one_sender_and_tag_keep_their_order(node: Node) -> None:
    """What is sent first is received first."""
    if node.rank == 0:
        for number in range(20):
            await node.send(1, number, tag="count")
    elif node.rank == 1:
        expect([(await node.recv(0, tag="count")).payload for _ in range(20)], list(range(20)))


@law
async def tags_are_received_in_any_order(node: Node) -> None:
    """A receive passes over messages with other tags."""
    if node.rank == 0:
        for tag in ("first", "second", "third"):
            await node.send(1, tag, tag=tag)
    elif node.rank == 1:
        for tag in ("third", "first", "second"):
            expect((await node.recv(0, tag=tag)).payload, tag)


@law
async def a_receive_takes_the_oldest_that_fits(node: Node) -> None:
    """A receive from any rank gets each message once, whoever sent it."""
    if node.rank:
        await node.send(0, node.rank, tag="hello")
    else:
        senders = [(await node.recv(tag="hello")).src for _ in range(node.world_size - 1)]
        expect(sorted(senders), list(range(1, node.world_size)))


@law
async def a_multicast_reaches_all_and_only_those_named(node: Node) -> None:
    """One payload, several receivers."""
    others = list(range(1, node.world_size))
    if node.rank == 0:
        await node.multicast(others, await node.compute(FILL, 7), tag="news")
    else:
        message = await node.recv(0, tag="news")
        expect((message.src, await numbers(node, message.payload)), (0, [7.0] * 3))


@law
async def everyone_may_send_at_once(node: Node) -> None:
    """Large messages both ways between all ranks at the same time do not block each other."""
    others = [rank for rank in range(node.world_size) if rank != node.rank]
    value = await node.compute(FILL, node.rank, 300_000)
    results = await node.gather(
        *(node.send(rank, value, tag="big") for rank in others), *(node.recv(rank, tag="big") for rank in others)
    )
    for rank, message in zip(others, results[len(others) :], strict=True):
        expect(float((await node.read(message.payload))[-1]), float(rank))


@law
async def time_passes_by_as_much_as_one_sleeps(node: Node) -> None:
    """`now` does not run backwards, and a sleep takes at least its time."""
    before = node.now
    await node.sleep(0.02)
    expect(node.now - before >= 0.02 * (1 - 1e-9), True)


@law
async def a_timeout_is_an_error(node: Node) -> None:
    """A receive gives up when nothing came in time, and says for what it waited."""
    try:
        await node.recv(tag="never", timeout=0.01)
    except RecvTimeout as error:
        expect((error.rank, error.tag), (node.rank, "never"))
    else:
        raise AssertionError("a receive that had nothing to receive returned")


@law
async def a_cancelled_receive_swallows_nothing(node: Node) -> None:
    """The message goes to the next receive."""
    if node.rank == 0:
        await node.recv(1, tag="ready")
        await node.send(1, 5, tag="late")
    elif node.rank == 1:
        job = node.spawn(node.recv(0, tag="late"))
        await node.sleep(0.01)
        job.cancel()
        expect(await job.wait(), None)
        await node.send(0, None, tag="ready")
        expect((await node.recv(0, tag="late")).payload, 5)


@law
async def a_small_message_does_not_overtake_a_large_one(node: Node) -> None:
    """Also when both are under way at the same time, whether they go to one rank or to several."""
    others = list(range(1, node.world_size))
    for size in (200_000, 300_000):
        if node.rank == 0:
            large = await node.compute(FILL, 1, size)
            await node.gather(*(node.send(1, payload, tag="order") for payload in ((1, large), (2,), (3,))))
            await node.gather(*(node.multicast(others, payload, tag="orders") for payload in ((1, large), (2,), (3,))))
        if node.rank == 1:
            expect([(await node.recv(0, tag="order")).payload[0] for _ in range(3)], [1, 2, 3])
        if node.rank:
            expect([(await node.recv(0, tag="orders")).payload[0] for _ in range(3)], [1, 2, 3])


@law
async def a_payload_is_what_it_was_when_it_was_sent(node: Node) -> None:
    """Whatever sender and receivers do to their containers afterwards."""
    others = list(range(1, node.world_size))
    if node.rank == 0:
        payload = {"list": [1]}

        async def change() -> None:
            payload["list"].append(2)
            payload["more"] = []

        await node.gather(node.send(1, payload, tag="mine"), change())
        payload = {"list": [3]}
        await node.gather(node.multicast(others, payload, tag="ours"), change())
        return
    if node.rank == 1:
        expect((await node.recv(0, tag="mine")).payload, {"list": [1]})
    else:
        await node.sleep(0.01)
    received = (await node.recv(0, tag="ours")).payload
    expect(received, {"list": [3]})
    received["list"].clear()


@law
async def a_multicast_to_nobody_sends_nothing(node: Node) -> None:
    """And takes no time of the network."""
    await node.multicast([], node.rank, tag="nobody")
    try:
        await node.recv(tag="nobody", timeout=0.01)
    except RecvTimeout:
        return
    raise AssertionError("a multicast to nobody arrived")


@law
async def a_cancelled_receive_keeps_the_order(node: Node) -> None:
    """A message that it gets at the moment it is cancelled comes before those sent later."""
    if node.rank == 0:
        await node.recv(1, tag="ready")
        await node.gather(node.send(1, 0, tag="stop"), *(node.send(1, number, tag="kept") for number in (1, 2, 3)))
    elif node.rank == 1:
        jobs: list[Job] = []

        async def stop() -> None:
            await node.recv(0, tag="stop")
            for job in jobs:
                job.cancel()

        stopping = node.spawn(stop())
        jobs += [node.spawn(node.recv(0, tag="kept")) for _ in range(2)]
        await node.sleep(0.0)
        await node.send(0, None, tag="ready")
        await stopping.wait()
        early = [await job.wait() for job in jobs]
        messages = [message for message in early if message is not None]
        messages += [await node.recv(0, tag="kept") for _ in range(3 - len(messages))]
        expect([message.payload for message in messages], [1, 2, 3])


# --- what runs at the same time ---------------------------------------------------------------------------------------


@law
async def gather_returns_results_in_order(node: Node) -> None:
    """Also of coroutines that end in another order."""

    async def after(seconds: float, result: int) -> int:
        await node.sleep(seconds)
        return result

    expect(await node.gather(after(0.03, 1), after(0.0, 2), after(0.01, 3)), [1, 2, 3])
    expect(await node.gather(), [])


@law
async def gather_raises_the_first_error_and_cancels_the_rest(node: Node) -> None:
    """And the `finally` blocks of the others run."""
    ended = []

    async def fail() -> None:
        await node.sleep(0.0)
        raise LookupError("on purpose")

    async def wait_for_ever() -> None:
        try:
            await node.recv(tag="never")
        finally:
            ended.append(True)

    try:
        await node.gather(wait_for_ever(), fail())
    except LookupError:
        expect(ended, [True])
    else:
        raise AssertionError("gather swallowed an error")


@law
async def spawned_work_runs_beside_its_program(node: Node) -> None:
    """`wait` returns its result or raises its error."""

    async def work(*, fails: bool) -> int:
        await node.sleep(0.01)
        if fails:
            raise LookupError("on purpose")
        return 4

    expect(await node.spawn(work(fails=False)).wait(), 4)
    try:
        await node.spawn(work(fails=True)).wait()
    except LookupError:
        return
    raise AssertionError("the error of a spawned coroutine got lost")


@law
async def a_job_ends_with_its_program(node: Node) -> None:
    """What it waits for may come; it is not there any more."""

    async def outlive() -> None:
        await node.recv(1, tag="too late")
        raise AssertionError("a job outlived its program")

    if node.rank == 0:
        node.spawn(outlive())


async def _send_too_late(node: Node) -> None:
    if node.rank == 0:
        await node.send(1, None, tag="ending")  # its last act: real ranks may be far apart here
    elif node.rank == 1:
        await node.recv(0, tag="ending")
        await node.sleep(0.05)  # until the program of rank 0 has ended
        await node.send(0, None, tag="too late")
        await node.sleep(0.05)


EPILOGUES[a_job_ends_with_its_program.__name__] = _send_too_late


@law
async def a_job_may_cancel_one_that_waits_for_the_same(node: Node) -> None:
    """Of two that wait for a third, the first to wake cancels the other."""
    others: list[Job] = []

    async def wait_and_cancel() -> None:
        await first.wait()
        others[0].cancel()

    async def wait_and_sleep() -> None:
        await first.wait()
        await node.recv(tag="never")

    first = node.spawn(node.sleep(0.01))
    canceller = node.spawn(wait_and_cancel())
    others.append(node.spawn(wait_and_sleep()))
    await canceller.wait()
    expect(await others[0].wait(), None)


@law
async def a_job_may_cancel_itself(node: Node) -> None:
    """It ends where it waits next."""
    jobs: list[Job] = []
    went_on = []

    async def give_up() -> None:
        await node.sleep(0.0)
        jobs[0].cancel()
        await node.sleep(0.01)
        went_on.append(True)

    jobs.append(node.spawn(give_up()))
    expect((await jobs[0].wait(), went_on), (None, []))


@law
async def a_cancelled_job_ends_even_if_it_awaits_once_more(node: Node) -> None:
    """In its `finally` blocks; whether that is carried out is not said."""

    async def linger() -> None:
        try:
            try:
                await node.recv(tag="never")
            finally:
                await node.sleep(0.01)
        finally:
            await node.sleep(0.01)

    job = node.spawn(linger())
    await node.sleep(0.0)
    job.cancel()
    expect(await job.wait(), None)


@law
async def a_wait_that_is_cancelled_does_not_swallow_the_error(node: Node) -> None:
    """The next one who waits for the job gets it."""

    async def fail() -> None:
        await gate.wait()
        raise LookupError("on purpose")

    gate = node.spawn(node.recv(tag="never"))  # not a sleep, which may end while nobody waits for the job
    job = node.spawn(fail())
    waiting = node.spawn(job.wait())
    await node.sleep(0.0)
    waiting.cancel()
    expect(await waiting.wait(), None)

    async def let_fail() -> None:
        gate.cancel()

    try:
        await node.gather(job.wait(), let_fail())
    except LookupError:
        return
    raise AssertionError("the error of a job got lost with one who waited for it")


# --- how steps end ----------------------------------------------------------------------------------------------------


_ANSWERS: WeakKeyDictionary[Node, list[bool]] = WeakKeyDictionary()
"""What each rank was told in each step."""


@law
async def time_ends_a_run_with_the_step_of_which_it_is_said(node: Node) -> None:
    """And all ranks hear the same, whenever they ask, and however long they take until the end of the step."""
    answers = _ANSWERS.setdefault(node, [])
    await node.sleep(0.002 * (1 + node.rank))
    answers.append(await node.is_last(len(answers) + 1))
    await node.sleep(0.002 * (node.world_size + node.num_servers - node.rank))


def _check_answer(node: Node, goes_on: bool) -> None:  # noqa: FBT001 - the table's signature
    expect(_ANSWERS[node][-1], not goes_on)


_NAME = time_ends_a_run_with_the_step_of_which_it_is_said.__name__
SERVER_PARTS[_NAME] = time_ends_a_run_with_the_step_of_which_it_is_said
STEP_ENDS[_NAME] = _check_answer

# --- a rank that is lost ----------------------------------------------------------------------------------------------


LOST = 1
"""The rank that is lost."""


async def a_loss_is_told_once(node: Node) -> None:
    """Whoever receives from any rank is told in its turn, and then goes on with those that are left."""
    await _hear_early(node, None)
    await _expect_loss(node, None)
    others = [rank for rank in range(node.world_size) if rank not in (node.rank, LOST)]
    for rank in others:
        await node.send(rank, node.rank, tag="late")
    expect(sorted([(await node.recv(tag="late")).src for _ in others]), others)


async def a_loss_is_told_to_whoever_names_the_peer(node: Node) -> None:
    """As often as it is asked, also when it sends; what came before is received before."""
    await _hear_early(node, LOST)
    await _expect_loss(node, LOST)
    await _expect_loss(node, LOST)
    try:
        await node.send(LOST, None, tag="late")
    except PeerLost as lost:
        expect(lost.peer, LOST)
    else:
        raise AssertionError("a send to a rank that is lost returned")


async def _hear_early(node: Node, src: int | None) -> None:
    expect((await node.recv(src, tag="early")).src, LOST)
    await node.send(LOST, None, tag="heard")


async def _expect_loss(node: Node, src: int | None) -> None:
    try:
        await node.recv(src, tag="never")
    except PeerLost as lost:
        expect((lost.rank, lost.peer), (node.rank, LOST))
    else:
        raise AssertionError("a receive that had nothing to receive returned")


LossLaw = Callable[[Node], Coroutine[Any, Any, None]]

LOSS_LAWS: dict[str, LossLaw] = {
    law.__name__: law for law in (a_loss_is_told_once, a_loss_is_told_to_whoever_names_the_peer)
}
"""All laws by name; each is what the ranks that are left run."""


@register_strategy("loss_law")
def loss_law(law: str) -> Strategy:
    """Run one law of losses in step 2; it trains nothing.

    Args:
        law: a name in `LOSS_LAWS`.
    """
    if law not in LOSS_LAWS:
        raise ValueError(f"law: no law is called {law!r}; {name_hint(law, LOSS_LAWS)}")

    async def worker(node: Node, task: Task) -> None:
        state = await node.compute(task.init, 0, None)
        for step in task.steps():
            if step == 2:
                await (wait_to_be_lost if node.rank == LOST else LOSS_LAWS[law])(node)
            if not await node.checkpoint(step, [state.params]):
                return

    return Strategy(
        worker, models=Models(is_replicated=False), is_lock_step=False, recovery=Recovery(survives_loss=True)
    )


async def wait_to_be_lost(node: Node) -> None:
    """Send each rank something, and wait for ever."""
    for rank in range(node.world_size):
        if rank != node.rank:
            await node.send(rank, None, tag="early")
    await node.recv(tag="never")


# --- the strategy that runs them --------------------------------------------------------------------------------------


@register_strategy("node_law")
def node_law(law: str = "all", num_servers: Annotated[int, Field(ge=0, le=8)] = 0) -> Strategy:
    """Run one law of `Node` on every rank, or one after the other; it trains nothing.

    Args:
        law: a name in `LAWS`, or `all`.
        num_servers: how many servers there are besides the workers.
    """
    if law not in LAWS and law != "all":
        raise ValueError(f"law: no law is called {law!r}; {name_hint(law, [*LAWS, 'all'])}")
    names = list(LAWS) if law == "all" else [law]

    async def worker(node: Node, task: Task) -> None:
        await _run(node, task, names, LAWS)
        for name in names:
            if name in EPILOGUES:
                await EPILOGUES[name](node)

    async def server(node: Node, task: Task) -> None:
        await _run(node, task, names, SERVER_PARTS)

    return Strategy(worker, server=server if num_servers else None, num_servers=num_servers)


async def _run(node: Node, task: Task, names: list[str], parts: dict[str, Law]) -> None:
    state = await node.compute(task.init, 0, None)
    for step in task.steps():
        for name in names:
            if name in parts:
                await parts[name](node)
        goes_on = await node.checkpoint(step, [state.params])
        for name in names:
            if name in STEP_ENDS and step < task.schedule.last_step:
                STEP_ENDS[name](node, goes_on)
        if not goes_on:
            return
