"""The families `fault` and `change`: failures of ranks and changes of links during a run.

The factories in `fault_kinds` and `change_kinds` turn specs into the objects that `faults` and `changes` define, and
the drivers apply the effects. `availability` and `link_rows` read trace files. Read `faults` first.
"""
