"""Mutation tests: deliberate bugs, and the tests that must catch each of them."""
