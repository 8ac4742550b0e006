"""The settings and the protection of a bucket. Pure."""
