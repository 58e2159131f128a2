"""Models, codecs, strategies and training steps, written as users write their own."""
