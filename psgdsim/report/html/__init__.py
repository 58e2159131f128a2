"""Reports on runs and sweeps as self-contained HTML pages that work offline."""

from psgdsim.report.html.page import save_report as save_report

report = save_report  # its name in released versions
