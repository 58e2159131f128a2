"""Real runs on one machine, with the scenario's links, compute times and faults.

Ranks (`worker.paced_node`) tell the coordinator (`group`) what they start, and continue when the scenario's
machines would have finished it. With `kernel`, messages cross real links instead (`kernel_links`).
"""
