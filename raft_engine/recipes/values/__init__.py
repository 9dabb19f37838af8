"""Encodes, decodes and converts the values of an application. Nothing here imports the rest of the recipes."""
