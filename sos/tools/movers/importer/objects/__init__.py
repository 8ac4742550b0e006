"""Imports the versions of a bucket's objects.

``scan`` fills an ``inventory`` from the source's listings, and ``copier`` stores the missing
versions. ``digests`` decides whether a body is intact. ``comparison`` checks the result against new
listings.
"""
