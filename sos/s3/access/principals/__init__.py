"""The callers of requests, as policies see them."""
