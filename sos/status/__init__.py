"""The status document, and the conclusions that nodes and commands draw from it. Pure.

Read ``status_types`` first: it defines the document that ``GET /status`` returns. ``doctor`` turns
that document into findings.
"""
