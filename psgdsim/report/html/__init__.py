"""Reports on runs and sweeps as self-contained HTML pages that work offline.

`page` loads the runs and writes the file. `sections` builds the body from the headline numbers of `answers` and the
plots of `figures`. `server` and `dashboard` serve the same sections for the runs that `index` finds.
Read `page` first.
"""

from psgdsim.report.html.page import save_report as save_report
