"""Check that several machines have everything a run needs (`psgdsim doctor`)."""
