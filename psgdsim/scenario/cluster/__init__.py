"""The machines and members of a run: hosts files, placement, the coordinator and the first quorum."""
