"""Everything that depends on the operating system; other packages never test the platform themselves.

`limits` reads the cores, memory and threads that this process may use, `budget` divides the resources among child
processes, `processes` starts the children, and `signals` and `lifetime` handle termination. Read `processes` first.

platforms, windows                         the kind of system; the Windows calls that Python lacks
processes, children, search_path, streams  starting processes
signals, lifetime, pid                     watching and ending processes
locks, files, memory                       resources that processes share
private_files                              files that only their owner can access
limits, control_groups, affinity           the resource limits of this process
budget, pools                              each child's share of the resources
shell                                      quotes and wildcards
event_loop, interfaces, machine            sockets, addresses and the identity of the machine
"""
