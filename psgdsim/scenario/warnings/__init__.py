"""Warnings about valid scenarios that may not do what the user expects; `rules` collects them."""
