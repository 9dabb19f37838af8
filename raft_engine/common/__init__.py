"""Code that both programs share, such as parsers of text, paths, numbers and durations. It imports
nothing else from the engine.
"""
