"""The run of a scenario with a `script`: get its record, time that, and write the usual run folder."""
