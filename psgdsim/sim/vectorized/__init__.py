"""The vectorized engine: one program runs for all workers, beside a server that handles their messages at once."""
