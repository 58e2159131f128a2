"""Tools that drive or observe one piece of psgdsim, some of them in a new process."""
