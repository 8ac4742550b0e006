"""Fetches data that this member lacks from other members.

``pull`` fetches blobs, on a request that ``protocol`` defines. ``snapshot_transfer`` fetches a
whole catalog, and ``inline_repair`` single rows of it.
"""
