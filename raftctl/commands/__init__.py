"""The commands, with one package for each subject and one file for each family.

A command parses its options, calls the code that does the work, and prints the result. What all commands share is at the top.
"""
