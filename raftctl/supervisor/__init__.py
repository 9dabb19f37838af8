"""The processes of `raftctl lock`: starting its command, sharing the terminal, and ending the command in time.

The guard imports this package without site-packages, so this file imports nothing.
"""
