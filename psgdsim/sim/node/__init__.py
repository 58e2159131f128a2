"""The event-driven engine: each rank's node, the programs that run on the nodes, and the ends of steps.

`programs` starts one program per rank. The program awaits the operations of its `sim_node`, which passes kernels to
a value backend and messages to the network. `steps` handles the end of each step, `live_results` reports results
during the run, and `outcome` collects the final results. Read `sim_node` first.
"""
