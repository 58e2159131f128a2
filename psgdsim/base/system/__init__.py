"""All that depends on the operating system; other packages ask here, and never look at the platform themselves.

platforms, windows                         which system this is; the calls of Windows that Python lacks
processes, children, search_path, streams  starting processes
signals, lifetime, pid                     watching and ending them
locks, files, memory                       what processes share
limits, control_groups, affinity           what this process may use
budget, pools                              how its children divide that
shell                                      quotes and wildcards
event_loop, interfaces, machine            sockets, addresses and the identity of the machine
"""
