"""The commands, with one file for each family. A command parses its options, calls the code that does
the work, and prints the result.
"""
