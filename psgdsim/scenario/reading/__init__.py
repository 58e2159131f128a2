"""The steps from a document to a scenario, which `load` takes: overrides, objects, and errors with their places."""
