"""`sos import`: copies buckets from any S3 endpoint into a running cluster.

``run`` calls ``bucket`` for one bucket after another. There, ``settings`` carries over the
configuration, ``inventory`` compares the two listings, and ``copier`` and ``deletions`` apply
the difference. ``listing`` and ``source`` read the other store, and ``report`` holds the outcome.
"""
