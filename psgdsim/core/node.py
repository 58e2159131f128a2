"""The `Node` interface that a strategy's program uses, and the rules that both drivers share.

A program is an `async def` that takes `(node, task)`. A program has no access to a clock, a socket or the simulator:
this module defines everything that may be awaited. `sim.node` implements the interface in virtual time,
`real.worker.node` over TCP.

Values are opaque to programs: a tensor may be a handle to a result that has not been computed yet. All arithmetic uses
`Node.compute` with a `Kernel`; a program that must branch on a number fetches it with `Node.read`. Containers (tuples,
lists, dicts, `TrainState`) are transparent; only the leaves are opaque.

A program may also hold numpy's arrays and PyTorch's tensors, and change them in place: the node copies the arrays that
are passed in, and returned arrays belong to the program. Ranks and steps may be numpy's integers.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final, Literal, Protocol

from psgdsim.base.errors import StrategyError
from psgdsim.base.types import Array, Params, Payload, PyTree
from psgdsim.base.user_code.sources import is_built_in
from psgdsim.core.fast_paths import FastPaths
from psgdsim.core.views.protocol import MembershipRequest, View

ANY: Final = None
"""Receive from whichever rank comes first."""


@dataclass(frozen=True)
class Kernel:
    """A deterministic function of values and plain numbers that a program passes to `Node.compute`.

    Create a kernel once, outside the program, as in `Kernel("outer_step", jax.jit(outer_step))`.

    Args:
        name: the name in traces and errors.
        function: the function to run; use `jax.jit` for a compiled kernel.
        kind: selects the simulated duration. A `gradient` takes the time given by the scenario's `compute`, and a
            `codec` the time given by `codec_rate`. An `update` takes no time, except on a server, where `server_rate`
            applies.
        rows: `(*arguments) -> int`, the number of samples processed, to which the compute time is proportional.
        share: `(*arguments) -> float`, for one of several kernels that form one computation: this kernel's share of the
            time, which is drawn once for the whole computation.
        continues: whether the kernel continues the previous kernel's computation; a rank has at most one such
            computation at a time.
        is_concurrent: whether the kernel runs beside other kernels, such as the additions of a collective in a separate
            thread; only for kernels that take no time.
        is_mapped: whether the kernel maps lists to lists of the same length, element by element.
        is_weighted_sum: whether the kernel is `(weights, trees) -> tree`, the sum of weight times tree; `execution:
            batched` may then add in another order.
        is_linear: whether the result is linear in the tree arguments, as in a weighted sum.
        objective: for a kernel that returns `(values, gradients)`, `(*arguments) -> values`; the gradients are the
            derivatives of the values with respect to the first argument.
        judge: a deferred check, for a function that returns `(result, mark)`, of which programs get only the result:
            `(*arguments) -> check`. `check(mark)` is called once the number is known. The check raises an error if the
            result must not be used, and returns whether the input was replaced.
        forwards: for a kernel that only returns a tuple of selected arguments: the indices of the selected arguments.
        on_host: a quicker way to the same bits where values are in this machine's memory, or `NotImplemented` for some
            arguments; need not be traceable.
        timed: for a codec: the indices of the arguments whose bytes take time, none for a kernel that codes nothing;
            None for the larger of all arguments and the result.
        has_template: whether the last argument is meant to give only shapes and dtypes, so that a simulation may share
            one result among ranks that differ only in that argument. A trace must confirm that, unless the value is
            `unread`.
        donating: the same bits as `function`, but may overwrite arguments that the program never uses again, except
            the models of a checkpoint. Real mode calls this variant unless earlier states are kept to save or repeat a
            step. A copy of the kernel with another `function` must replace this too.
        is_reduction: whether the first two arguments are lists with an entry for each worker, whose length does not
            affect the shapes of the result, as in a weighted sum.
        is_pure: whether the result depends only on the arguments, with no side effects. A simulation may then trace
            the kernel, share a result among ranks, and skip calls when a run resumes. An impure kernel runs once per
            call, on the program's own arrays and containers. With None, a function wrapped in `jax.jit` counts as pure.
        is_postprocessing: set by psgdsim for an encoder that applies a `Postprocessor` or a byzantine fault first.
    """

    name: str
    function: Callable[..., Any]
    kind: Literal["gradient", "update", "codec"] = "update"
    rows: Callable[..., int] | None = None
    share: Callable[..., float] | None = None
    continues: bool = False
    is_concurrent: bool = False
    is_mapped: bool = False
    is_weighted_sum: bool = False
    is_linear: bool = False
    objective: Callable[..., Any] | None = None
    judge: Callable[..., Callable[[Any], bool]] | None = None
    forwards: tuple[int, ...] | None = None
    on_host: Callable[..., Any] | None = None
    timed: tuple[int, ...] | None = None
    has_template: bool | Literal["unread"] = False
    donating: Callable[..., Any] | None = None
    is_reduction: bool = False
    is_pure: bool | None = None
    is_postprocessing: bool = False

    @cached_property
    def as_impure(self) -> Kernel | None:
        """This kernel with `is_pure=False`; None if the kernel is declared pure, or is pure by the rule for None."""
        is_compiled = hasattr(self.function, "lower")
        is_taken_as_pure = is_compiled or is_built_in(self.function) or self.judge is not None
        if self.is_pure or (self.is_pure is None and is_taken_as_pure):
            return None
        return replace(self, is_pure=False)


def call_on_host(kernel: Kernel, *arguments: Any) -> Any:
    """Return a kernel's result by `on_host` if that takes these arguments, and otherwise by `function`."""
    result = NotImplemented if kernel.on_host is None else kernel.on_host(*arguments)
    return kernel.function(*arguments) if result is NotImplemented else result


@dataclass(frozen=True)
class Message:
    """The result of `Node.recv`: the sender's rank, the tag, and the payload (a pytree of values)."""

    src: int
    tag: str
    payload: Payload


Take = Callable[[Message], Coroutine[Any, Any, Any]]
"""A coroutine function that handles one received message."""


class Collective(Protocol):
    """An operation in which all workers participate, such as an all-reduce of a vector."""

    def __call__(self, node: Node, vector: Array, *, tag: str) -> Coroutine[Any, Any, Any]:
        """Contribute a value of shape `(d,)`; the tag identifies the operation and the step."""


class Job(Protocol):
    """A background coroutine started with `Node.spawn`; a job never outlives the program.

    If a job fails while no coroutine is waiting for it, the error ends the run.
    """

    def cancel(self) -> None:
        """Cancel the job at the current `await`; do nothing if the job has already ended.

        The job's `finally` blocks run, but a driver may also cancel anything awaited there.
        """

    async def wait(self) -> Any:
        """Return the job's result or raise the job's error; return `None` for a cancelled job."""


class Node(FastPaths, ABC):
    """The interface between a strategy's program and its rank, the same in both modes.

    Attributes:
        rank: this node's rank, 0-based.
        world_size: the number of workers, which are ranks 0 .. world_size - 1.
        num_servers: the number of servers, whose ranks come after the workers' ranks.
    """

    rank: int
    world_size: int
    num_servers: int

    @cached_property
    def servers(self) -> range:
        """The ranks of the servers."""
        return range(self.world_size, self.world_size + self.num_servers)

    @property
    def role(self) -> Literal["worker", "server"]:
        """The role of this node."""
        return "worker" if self.rank < self.world_size else "server"

    @property
    def view(self) -> View:
        """The workers that train together, with a number that all members agree on.

        The view changes only in a strategy made by `psgdsim.strategies.elastic`. There `rank` and `world_size` refer to
        the current members, and `view.members[rank]` is the rank in the whole run.
        """
        return View(0, tuple(range(self.world_size)))

    async def consult(self, request: MembershipRequest) -> Any:
        """Return the coordinator's answer to a request; `psgdsim.strategies.elastic` does this for a program."""
        raise StrategyError(f"{request.kind}: expected a strategy with `elasticity`; this one has no coordinator")

    @property
    @abstractmethod
    def now(self) -> float:
        """The time since the start of training [s]; pauses for evaluation do not count."""

    @abstractmethod
    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Run a kernel on values or pytrees of values, and return the result, a pytree of values.

        Kernels run one at a time, in the order of the calls, except concurrent kernels.
        """

    async def iterate(self, kernel: Kernel, num: int, carry: PyTree, *arguments: Any) -> Any:
        """Run `num` iterations of a kernel, each timed like one `compute`, and return the last carry.

        A simulation computes all iterations in one call. A kernel that loops from `first` to `stop` with
        `jax.lax.fori_loop` gives the same bits either way, because both run the same compiled program.

        Args:
            kernel: `(carry, first, stop, *arguments) -> carry`, the iterations from `first` to before `stop`. The
                kernel's `rows` are per iteration; the kernel is not a codec and has no `judge`.
            num: the number of iterations, at least 1.
            carry: the values that each iteration updates.
            arguments: the values that all iterations share.
        """
        for i in range(num):
            carry = await self.compute(kernel, carry, i, i + 1, *arguments)
        return carry

    @abstractmethod
    async def read(self, value: PyTree) -> Any:
        """Return the contents of a value as new numpy arrays, in the same pytree structure."""

    @abstractmethod
    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Send a payload to one rank; return once the network has accepted the whole payload.

        Messages to one rank arrive in the order of the calls, even of simultaneous calls. The same holds for
        multicasts, but a multicast and a `send` may overtake each other. The payload is copied before the call waits.
        Each receiver gets private copies of numpy arrays and PyTorch tensors, the tensors on the CPU.

        Args:
            dst: the receiver's rank, which must differ from this rank.
            payload: a pytree (dicts, lists, tuples, None) of values, arrays, tensors, numbers and short strings.
            tag: identifies the message and its step, in at most 32 bytes.

        Raises:
            PeerLost: the receiver is lost.
        """

    @abstractmethod
    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send one payload to several ranks; the topology determines the cost (`native`, `relay` or `unicast`).

        With no receivers, nothing is sent.
        """

    @abstractmethod
    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        """Wait for a message with this tag, from `src` or from any rank; first come, first served.

        When receiving from any rank, each loss of a peer raises `PeerLost` once, after the messages that arrived before
        the loss; further calls continue with the remaining ranks.

        Raises:
            PeerLost: `src` is lost and all its messages have been received; or, when receiving from any rank, a peer
                was lost, or all other ranks are lost and all their messages have been received.
            RecvTimeout: no message arrived within `timeout` seconds.
        """

    async def recv_each(self, srcs: Sequence[int], take: Take, *, tag: str) -> Sequence[Any]:
        """Receive one message from each of several ranks, and handle each message on arrival.

        As an optimization, a driver may call `take` once for all messages.

        Args:
            srcs: the senders; no other rank may send with this tag in the meantime.
            take: called with each message. The message's `src` may only be used to index per-rank state in a `ByRank`,
                and `take` should await only computations.
            tag: the tag of the messages.

        Returns:
            The results of `take`, in the order of `srcs`. May only be passed to a weighted sum.
        """
        results: dict[int, Any] = {}
        while len(results) < len(srcs):
            message = await self.recv(tag=tag)
            results[message.src] = await take(message)
        return [results[src] for src in srcs]

    async def send_each(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send a payload to several ranks, one message each; return once the network has accepted every message."""
        await self.gather(*(self.send(dst, payload, tag=tag) for dst in dsts))

    async def collective(self, operation: Collective, vector: Array, *, tag: str) -> Any:
        """Run a collective operation with all workers and return the result; a driver may use a fast path.

        All workers pass the same operation, the same tag and vectors of one shape and type, and send, receive
        and compute nothing else until the call has returned.

        Args:
            operation: such as `collectives.ring_all_reduce`.
            vector: a value of shape `(d,)`; for an all-reduce, also a tree.
            tag: names the operation and the step.
        """
        return await operation(self, vector, tag=tag)

    @abstractmethod
    async def sleep(self, seconds: float) -> None:
        """Wait for the given number of seconds."""

    @abstractmethod
    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        """Run coroutines at the same time and return the results in order.

        The first error cancels the others and is raised.
        """

    @abstractmethod
    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        """Run a coroutine in the background."""

    @abstractmethod
    def record(self, **values: Any) -> None:
        """Add named numbers to this rank's row of the current step in `steps.csv`.

        The names `samples`, `incarnation` and `time_s`, and `members` in an elastic strategy, belong to psgdsim: the
        recorded values go to the columns `recorded_samples` and so on. `loss` and `staleness` fill the columns of these
        names.

        Raises:
            ProgramError: the name belongs to another built-in column, such as `time` or `bytes`.
        """

    async def restore(self, state: PyTree) -> Any:
        """Return the initial state: `state` in a new run, or the state passed to `checkpoint` in a resumed run.

        The result has numpy arrays or PyTorch tensors where `state` has them.

        Args:
            state: the initial state of a new run.
        """
        return state

    def keep_local(self, local: Mapping[str, Array]) -> None:
        """Declare the parameters, by name, in which this worker's model differs from the server's.

        With `Models.is_personal`, these parameters are evaluated and saved as of the server's `checkpoint`. A worker
        calls this before its next message to the server. The parameters' bytes are not counted as the program's.
        """

    def saved_local(self) -> Mapping[str, Array]:
        """Return the argument of `keep_local` in the checkpoint that this process starts from; empty without one."""
        return {}

    @abstractmethod
    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        """End a step: submit the models for evaluation, and return whether to continue.

        In lock step, all ranks call this method after every step. The call is a barrier after the last step of
        `max_steps` or `epochs`, and after a step whose evaluation may end the run (see `sim.targets`). In real mode
        there is also a barrier after every evaluated step, after each period if `evaluate.every` is a time, and after
        the step with which `max_time` ends the run. Evaluations take no time of the run.

        A single server that ends a step with messages of only some workers leads the run from then on, if the server's
        models are replicas: the models are evaluated at the server's time, and the server waits at no barrier. Workers
        wait only for the server's answer.

        If ranks run freely (`is_lock_step=False`), only the counting ranks call this method, and each continues by its
        own step and time. The call is a barrier only at the end of a run with several counting ranks. In real mode,
        models are evaluated after the run, unless the evaluation may end the run.

        Args:
            step: the step that ended; the first is 1.
            models: the parameters of each model that is trained, usually one.
            state: everything else that the next step depends on, so that the run can be saved and resumed: a pytree
                like a payload, which may also contain named tuples, sets, `deque`, `Counter`, `defaultdict` and
                `OrderedDict`. A program retrieves the state with `restore` before the first step. The position in the
                data follows from the seed and the step, as do the random numbers of the task's kernels.

        Returns:
            True to continue, False to end; in lock step, all ranks get the same answer.

        Raises:
            StrategyError: the ranks are at different steps, or a rank's program has already ended.
        """

    async def is_last(self, step: int) -> bool:  # noqa: ARG002 - unused if the driver ends no run by time
        """Return whether the run ends with the current step, so that a program can finish its round.

        In lock step, all ranks call this method before `checkpoint` and get the same answer. If ranks run freely, the
        answer is for this rank only. The answer covers `max_steps`, `epochs` and `max_time`; a `target_accuracy` is
        judged only after the step.

        Args:
            step: the current step.
        """
        return False

    def moment(self) -> Any:
        """Return the current moment, to pass to an `end_step` that is deferred until more is known about the step."""
        return None

    def count_work(self, worker: int, *, received: int = 0, used: int = 0) -> None:
        """On a server, count a worker's work in any unit; throughput includes only the used share of the samples.

        A worker that learns which of its updates were dropped calls `drop_samples` instead.
        """

    def drop_samples(self) -> None:
        """Leave the samples since the last step out of the throughput, because their update was not used."""

    @abstractmethod
    def end_step(self, step: int, moment: Any = None) -> None:
        """End a step on a rank that does not count steps; this only closes the step's row in `steps.csv`.

        Args:
            step: the step that ended, by this rank's own count; the first is 1.
            moment: when the step ended, if not now.
        """


_CONTAINERS: Final = frozenset({dict, list, tuple})


def snapshot(payload: Payload) -> Payload:
    """Return a copy of a payload with new containers and the same leaves.

    Args:
        payload: a tree of dicts, lists and tuples.

    Example:
        >>> tree = {"a": [1]}
        >>> copy = snapshot(tree)
        >>> tree["a"].append(2)
        >>> copy
        {'a': [1]}
    """
    # Leaves are tested before the call, because this runs for every message and most children are leaves.
    kind = type(payload)
    if kind is dict:
        return {key: snapshot(child) if type(child) in _CONTAINERS else child for key, child in payload.items()}
    if kind in _CONTAINERS:
        return kind([snapshot(child) if type(child) in _CONTAINERS else child for child in payload])
    return payload


def check_together(arrived: Mapping[int, int], ended: Collection[int] = ()) -> None:
    """Raise unless all ranks have reached the barrier at the end of the same step.

    Args:
        arrived: the step that each rank at the barrier has ended.
        ended: the ranks whose programs have ended.

    Raises:
        StrategyError: the steps differ, or a rank has ended and will never arrive.
    """
    if ended or len(set(arrived.values())) > 1:
        states = [f"rank {rank} at the end of step {step}" for rank, step in sorted(arrived.items())]
        states += [f"rank {rank} has ended" for rank in sorted(ended)]
        raise StrategyError(f"the ranks do not end the same steps: {', '.join(states)}")
