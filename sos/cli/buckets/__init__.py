"""The commands for buckets, their settings and their events."""
