"""The fluid model of `traffic` under the `CollectiveConditions` of a collective."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import numpy as np

from psgdsim.sim.group_clock.conditions import CollectiveConditions
from psgdsim.sim.group_clock.costs.disturbed import NUM_CACHED_STATES, RoughMessages
from psgdsim.sim.group_clock.costs.traffic import MessageTimes, ScheduledTraffic, TrafficSolver
from psgdsim.sim.group_clock.link_states import NetworkState
from psgdsim.sim.network.max_min import Floats, Ints

STALLED_BIT_TIME: Final = 1e20
"""The time per bit of a message that must wait [s]; infinity would turn the remaining bits into NaN."""


class DisturbedTraffic:
    """The model of disturbed `traffic`; `duty` is the fraction of flows that are active at a time."""

    def __init__(self, traffic: ScheduledTraffic, duty: float) -> None:
        self.traffic = traffic
        self._duty = duty
        self.nbits = np.bincount(traffic.flow, traffic.nbits).astype(float)
        self.streams = RoughMessages(traffic.flows, self.nbits, np.bincount(traffic.flow))
        self.costs_in = lru_cache(NUM_CACHED_STATES)(self._find_costs)

    def _find_costs(self, state: NetworkState) -> tuple[Floats, Floats]:
        """Return `FlowArrays.cost` in a state of the links, and each flow's time per bit alone on the links [s]."""
        flows = self.traffic.flows
        nbits = self.nbits / self._duty
        cost = np.minimum(flows.work_in(state, nbits, self._duty) / nbits[flows.flow], STALLED_BIT_TIME)
        return cost, np.minimum(flows.seconds_in(state, cost), STALLED_BIT_TIME)

    def times(self, starts: Floats, conditions: CollectiveConditions, step: float) -> MessageTimes:
        """Return the result of `ScheduledTraffic.shared_times` under `conditions`."""
        return _DisturbedTrafficSolver(self, starts, conditions).run_disturbed(step)


class _DisturbedTrafficSolver(TrafficSolver):
    def __init__(self, model: DisturbedTraffic, starts: Floats, conditions: CollectiveConditions) -> None:
        self._model = model
        self._conditions = conditions
        # Set by each message's first progress.
        self._initial_bit_time = np.full(len(model.traffic.nbits), STALLED_BIT_TIME)
        self._tcp_bit_time = np.zeros(len(model.nbits))  # by flow, from when its last message began
        super().__init__(model.traffic, starts, None)

    def run_disturbed(self, step: float) -> MessageTimes:
        while len(self._live) or len(self._waiting):
            time = self._now if len(self._live) else max(self._now, float(self._enters[self._waiting].min()))
            interval = self._conditions.interval_at(time)
            self._advance(self._bit_time_in(interval.state), step, interval.end)
        return self._message_times()

    def _bit_time_in(self, state: NetworkState) -> Floats:
        conditions = self._conditions
        traffic = self._traffic
        flows = traffic.flows
        cost, alone = self._model.costs_in(state)
        alone = np.maximum(alone, self._tcp_bit_time)
        if conditions.delays is not None:
            alone = np.maximum(alone, self._model.streams.loss_seconds(conditions.delays) / self._model.nbits)
        flow = traffic.flow[self._live]
        bit_time = traffic.bit_time(flow, cost, alone) if flows.has_sharing else alone[flow]
        if conditions.keeps_rates:
            initial = self._initial_bit_time[self._live]
            bit_time = self._initial_bit_time[self._live] = np.where(initial < STALLED_BIT_TIME, initial, bit_time)
        return bit_time if conditions.stretch is None else bit_time * conditions.stretch[flows.src[flow]]

    def _send_times(self, messages: Ints, times: Floats) -> tuple[Floats, Floats]:
        conditions = self._conditions
        streams = self._model.streams
        flow = self._traffic.flow[messages]
        if not len(messages):
            return times, times
        times = conditions.send_times(times, streams.flows.src[flow])
        self._tcp_bit_time[flow] = (
            conditions.values_at(times, lambda state: streams.window_seconds(state)[flow]) / self._model.nbits[flow]
        )
        delay = conditions.values_at(times, lambda state: streams.delay(state)[flow])
        if (delays := conditions.delays) is not None:
            delay = delay + delays.draw(streams.effects(delays).pools[:, flow], 1)[0]
        return times, delay
