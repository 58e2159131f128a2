"""Runs in experiment trackers: TensorBoard, MLflow and Weights & Biases.

A tracker reads a run folder. During a run it does so in a separate process, so its library can neither slow down nor
crash the run.
"""
