"""Starting the processes of a run: on this machine, over ssh, or through Slurm, MPI and Ray.

`launch` starts local processes, on Linux through the `forkserver`. For other machines, `ssh` starts an `agent`, which
uses `launch` there and reports output and exits back. `external` covers ranks that mpirun, srun or torchrun has
started. Read `launch` first.
"""
