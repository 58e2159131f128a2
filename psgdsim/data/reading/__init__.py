"""Find, download, check and cache the files of a data set."""
