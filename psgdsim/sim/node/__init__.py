"""The event-driven engine: each rank's node, the programs that run on the nodes, and the ends of their steps."""
