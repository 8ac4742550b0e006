"""The rules for buckets and their settings."""
