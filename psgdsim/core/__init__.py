"""The interfaces that strategies are written against, the same in simulated and real runs.

Begin with `node`, which a program computes and communicates through, then `task`, which is what it trains.
"""
