"""Starting the processes of a run: on this machine, over ssh, or through Slurm, MPI and Ray.

Begin with `launch` for this machine and `ssh` for others.
"""
