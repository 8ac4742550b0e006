"""The vocabulary of health: the status document, what follows from it, and disk measurements.

Read ``status_types`` first: it defines the document that ``GET /status`` returns.
"""
