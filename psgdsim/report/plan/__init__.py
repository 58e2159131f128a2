"""Find the method that reaches a target first, for each value of a setting such as the bandwidth."""

from psgdsim.report.plan.answer import Plan as Plan
from psgdsim.report.plan.command import plan as plan
