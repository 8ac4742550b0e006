"""Erasure coding of blobs.

``codec`` is the Reed-Solomon code. ``reader`` reads encoded blobs, and ``rows`` decodes the blocks
that are missing. ``writer`` stores the fragments of an upload.
"""
