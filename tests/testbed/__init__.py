"""What the command matrix, the system call sweep and the snapshot faults share: machines, worker processes, and the rules of a run.

The directory of each of those programs has a symbolic link to this package.
"""
