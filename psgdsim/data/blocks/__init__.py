"""Which samples form a block, which ranks hold it, and in which order they are used."""
