"""Checks SOS's extensions of S3: transactions, moves, the change feed and snapshots.

Read ``rounds`` first. In each round, clients transfer money and move objects (``bank``) while a
consumer follows the change feed (``consumer``). The consumer's events must then explain the
acknowledged writes and the bucket's listing (``replay``). ``bucket_snapshots`` has its own rounds.
"""
