"""A script on fake tensors, for `script.values: false`.

`mode` intercepts each operation. For an operation without values, `shapes` infers the result's layout, `tensors`
allocates a fake result, and `memory` counts the allocation. `group` completes collectives without other ranks, `reads`
gives the script stand-ins for values, and `files` skips the script's checkpoints.

Read `mode` first.
"""
