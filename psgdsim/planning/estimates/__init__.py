"""The seconds per step of a large job with each usual method, without training anything."""
