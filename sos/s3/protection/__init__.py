"""Describes a bucket's protection, carries it to another cluster or name, and compares it."""
