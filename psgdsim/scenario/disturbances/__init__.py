"""The families `fault` and `change`: what happens to ranks and links during a run."""
