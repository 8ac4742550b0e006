"""Serves buckets as static websites to anonymous visitors, on a port of their own."""
