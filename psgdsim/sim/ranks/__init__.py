"""The state of simulated ranks, which the engines share: processes, mailboxes, membership and the step barrier.

`coroutines` runs a rank's program on SimPy's events. The rank's `process` queues kernels on the `cpu`, for the
durations from `kernel_times`, and receives messages in the `inbox`. After each step, `barrier` decides whether the
run continues; `membership` and `elastic` say which ranks take part. Read `process` first.
"""
