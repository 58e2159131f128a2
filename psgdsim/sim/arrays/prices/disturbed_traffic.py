"""The fluid model of `traffic` under the `Conditions` of a collective."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import numpy as np

from psgdsim.sim.arrays.conditions import Conditions
from psgdsim.sim.arrays.link_states import LinkState
from psgdsim.sim.arrays.prices.disturbed import KEPT_STATES, Messages
from psgdsim.sim.arrays.prices.traffic import Passing, Times, Traffic
from psgdsim.sim.network.max_min import Floats, Ints

STOPPED: Final = 1e20
"""The time per bit of a message that must wait [s]; infinity would turn its remaining bits into NaN."""


class DisturbedTraffic:
    """The model of disturbed `traffic`; `duty` is the fraction of its flows that are active at a time."""

    def __init__(self, traffic: Traffic, duty: float) -> None:
        self.traffic = traffic
        self._duty = duty
        self.nbits = np.bincount(traffic.flow, traffic.nbits).astype(float)
        self.streams = Messages(traffic.flows, self.nbits, np.bincount(traffic.flow))
        self.costs_in = lru_cache(KEPT_STATES)(self._find_costs)

    def _find_costs(self, state: LinkState) -> tuple[Floats, Floats]:
        """Return `Flows.cost` in a state of the links, and each flow's time per bit on its links alone [s]."""
        flows = self.traffic.flows
        nbits = self.nbits / self._duty
        cost = np.minimum(flows.work_in(state, nbits, self._duty) / nbits[flows.flow], STOPPED)
        return cost, np.minimum(flows.seconds_in(state, cost), STOPPED)

    def times(self, starts: Floats, conditions: Conditions, step: float) -> Times:
        """Return the result of `Traffic.shared` under `conditions`."""
        return _DisturbedPassing(self, starts, conditions).follow(step)


class _DisturbedPassing(Passing):
    def __init__(self, model: DisturbedTraffic, starts: Floats, conditions: Conditions) -> None:
        self._model = model
        self._conditions = conditions
        self._kept = np.full(len(model.traffic.nbits), STOPPED)  # from each message's first progress
        self._least = np.zeros(len(model.nbits))  # by flow, from when its last message began
        super().__init__(model.traffic, starts, None)

    def follow(self, step: float) -> Times:
        while len(self._live) or len(self._waiting):
            time = self._now if len(self._live) else max(self._now, float(self._enters[self._waiting].min()))
            epoch = self._conditions.epoch_at(time)
            self._advance(self._pace_in(epoch.state), step, epoch.end)
        return self._times()

    def _pace_in(self, state: LinkState) -> Floats:
        conditions = self._conditions
        traffic = self._traffic
        flows = traffic.flows
        cost, alone = self._model.costs_in(state)
        alone = np.maximum(alone, self._least)
        if conditions.delays is not None:
            alone = np.maximum(alone, self._model.streams.with_loss(conditions.delays) / self._model.nbits)
        flow = traffic.flow[self._live]
        pace = traffic.pace(flow, cost, alone) if flows.has_sharing else alone[flow]
        if conditions.keeps_rates:
            kept = self._kept[self._live]
            pace = self._kept[self._live] = np.where(kept < STOPPED, kept, pace)
        return pace if conditions.stretch is None else pace * conditions.stretch[flows.src[flow]]

    def _sending(self, messages: Ints, times: Floats) -> tuple[Floats, Floats]:
        conditions = self._conditions
        streams = self._model.streams
        flow = self._traffic.flow[messages]
        if not len(messages):
            return times, times
        times = conditions.ready_to_send(times, streams.flows.src[flow])
        self._least[flow] = conditions.at(times, lambda state: streams.least(state)[flow]) / self._model.nbits[flow]
        delay = conditions.at(times, lambda state: streams.delay(state)[flow])
        if (delays := conditions.delays) is not None:
            delay = delay + delays.draw(streams.effects(delays).pools[:, flow], 1)[0]
        return times, delay
