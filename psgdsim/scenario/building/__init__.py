"""The steps from a scenario to the objects of a run, which `experiment` takes."""
