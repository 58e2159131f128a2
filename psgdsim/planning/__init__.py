"""Find the method that reaches a target first, for each value of a setting such as the bandwidth."""

from psgdsim.planning.answer import Plan as Plan
from psgdsim.planning.command import plan as plan
