"""The calls that only Windows has."""
