"""Texts and conversations as rows of tokens.

`text` tokenizes plain text with `tokens` and cuts the result into rows. For `chat`, `chat_reading` drives a pipeline:
`chat_rows` turns table rows into conversations, `chat_template` renders each conversation, `chat_tokens` tokenizes the
text and marks the answers' tokens, and `chat_store` packs the samples into one memory-mapped vector.

Read `text` first, then `chat`.
"""
