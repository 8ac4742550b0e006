"""Moved to ``sos.cluster.root_key_sync``."""

from sos.cluster.root_key_sync import RootKey as RootKey  # moved
