"""Fuzzing for every parser of client and peer input.

Read ``parsers`` first: it has the table of targets. ``frames`` adds the decoders of cluster
messages, and ``mutation`` derives inputs from the files in ``corpus/``.
"""
