"""Runs in experiment trackers: TensorBoard, MLflow and Weights & Biases.

`follow` polls a run folder, turns the tables into `points`, and passes the points to a tracker. During a run this
happens in a separate process (`background`), so a tracker's library can neither slow down nor crash the run.
Read `follow` first.
"""
