"""The simulated network: routing of messages, sharing of links, and link statistics."""
