"""Reports on runs and sweeps as self-contained HTML pages that work offline."""

from psgdsim.report.html.page import report as report
