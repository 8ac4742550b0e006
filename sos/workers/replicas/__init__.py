"""Keeps the catalog's record of replica locations equal to the files.

``reports`` records the replicas that a member has gained or lost. ``replica_drop`` removes surplus
replicas from the record, and ``dropped_replicas`` then unlinks their files. ``census`` counts
replicas for the leader. ``holder_sets`` reads the index of blobs by holder set.
"""
