"""Independent oracles: closed forms, loops in numpy, and the laws of codecs and of `Node`."""
