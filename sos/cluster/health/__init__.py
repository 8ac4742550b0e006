"""The status document, the conclusions that are drawn from it, and disk measurements.

Read ``status_types`` first: it defines the document that ``GET /status`` returns.
"""
