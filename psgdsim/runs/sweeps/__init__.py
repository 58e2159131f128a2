"""Many runs of one scenario: every combination of the swept settings, in one folder with one table.

sweep.csv       a row for each run: its settings and its results
SETTING,.../    its run folder
baseline/       the runs on one worker that the sweep has added for speed-ups
outdated/       the runs that were computed again, after a correction or with `reuse=False`

`plan` expands the settings into jobs, `reuse` finds the finished jobs, and `workers` run the rest on one of the
`executors`. `table` writes the results, and `result` reads them back. Read `run` first.
"""

from psgdsim.runs.sweeps.result import StoredSweep as StoredSweep
from psgdsim.runs.sweeps.result import load_sweep as load_sweep
from psgdsim.runs.sweeps.run import sweep as sweep
