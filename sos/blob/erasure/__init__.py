"""Erasure coding of blobs: the code itself, and reads from fragments."""
