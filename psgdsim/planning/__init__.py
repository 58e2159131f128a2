"""Choose a method: `estimate` times a step of each, and `plan` finds the one that reaches a target first."""

from psgdsim.planning.answer import Plan as Plan
from psgdsim.planning.command import plan as plan
from psgdsim.planning.estimates.command import estimate as estimate
from psgdsim.planning.estimates.result import Estimate as Estimate
