"""Building blocks that the families of strategies share.

Begin with `averaging` (means over ranks), `gradients` and `state` (what a checkpoint saves).
"""
