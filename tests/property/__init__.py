"""Property-based and fuzz tests."""
