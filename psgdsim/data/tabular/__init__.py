"""Tables as data sets; `psgdsim.base.tables` parses their formats."""
