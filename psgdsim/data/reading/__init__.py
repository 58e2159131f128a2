"""Find, download, check and cache the files of a data set.

For a built-in data set, `files` searches known folders and verifies checksums, and `download` fetches missing files.
For the user's data, `files` lists a folder, `published_splits` sorts the files into training and held-out splits,
`table_files` picks the files that are tables, and `cache` keeps the parsed result.

Read `files` first.
"""
