"""The configuration of a node.

Read ``model`` first. It declares each setting once, as an annotated field. The flag, the ``SOS_*``
variable, the TOML key, the help text and docs/reference/configuration.md are derived from that
declaration. ``loader`` reads the sources, and ``assembly`` checks the settings against each other.
"""
