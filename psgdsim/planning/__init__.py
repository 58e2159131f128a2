"""Choose a method: `estimate` times a step of each method, and `plan` finds the method that reaches a target first.

`candidates` adapts the methods to the scenario. `search` and `tuning` decide which trials to run, and `trials` runs
the trials as one sweep. `standings` holds the results, which `text` and `figure` present. Read `command` first.

The *axis* is the scenario key that a plan varies. A *variant* is a method with fixed settings, such as a period. An
*arm* is a variant with values for the tuned settings, and a *trial* is an arm at one axis value with one seed. With
`timed_as`, a *band* is the range of steps that an arm needs in long runs, relative to the baseline's steps.
"""

from psgdsim.planning.answer import Plan as Plan
from psgdsim.planning.command import plan as plan
from psgdsim.planning.estimates.command import estimate as estimate
from psgdsim.planning.estimates.result import Estimate as Estimate
