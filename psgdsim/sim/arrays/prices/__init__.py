"""The price of a collective: its times, bytes and load on the links, found once for all groups that perform it."""
