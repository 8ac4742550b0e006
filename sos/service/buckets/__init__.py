"""The services for whole buckets: ``service`` configures and lists them, and ``snapshots`` manages
their history.
"""
