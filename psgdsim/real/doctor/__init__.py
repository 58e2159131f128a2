"""The check that several machines have everything a run needs (`psgdsim doctor`).

`examine` starts a `probe` on each machine. A probe reports its machine's `facts`, and tests the connections to the
other machines (`reachability`, `backend_ports`). `findings` turns the reports into problems and their fixes. Probes may
run another psgdsim version, so the tags and fields of probe messages must stay the same.

Read `examine` first.
"""
