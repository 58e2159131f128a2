"""Reading and writing files: bounded reads, atomic writes, checkpoints and CSV.

Files that a user names come in through `files`, which limits the size and decodes the text. Pytrees go out
through `checkpoint` and result tables through `csv_files`; both write with `atomic`, so a crash leaves no partial file.

Read `files` first, and then `atomic`.
"""
