"""Fake collaborators, with which unit tests run one real component alone."""
