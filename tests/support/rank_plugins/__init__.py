"""Plugins that make ranks fail, misbehave or report on themselves, mostly in real runs."""
