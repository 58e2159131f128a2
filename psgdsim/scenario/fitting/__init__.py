"""Fit a scenario's parts together, and refuse the parts and keys that cannot be fitted.

A `Scenario` and its `scenario.yaml` stay as the user wrote them, with null for what follows from other parts. Only
`build` takes the fitted parts. So real ranks and `resume` fit alike, and an override never meets an earlier fitting.
"""
