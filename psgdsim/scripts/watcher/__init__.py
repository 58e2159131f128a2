"""The process of one rank, which runs the user's script unchanged and records the script's activity.

`main` patches PyTorch and runs the script. `dispatch`, `waits` and `streams` append the script's computations,
collectives and waits to `lanes`. `loop` detects the parameter updates, `steps` divides the entries into steps
accordingly, and `reporter` sends each step to the parent process. `without_cuda` redirects GPU code to the CPU, and
`fake` runs a script without tensor values.

Read `main` first.
"""
