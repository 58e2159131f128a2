"""Scenarios and jobs drawn from a seed, for the combinations test and the group clock."""
