"""`cluster apply`: brings the files of `cluster new`, and the software, to the machines."""
