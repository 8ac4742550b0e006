"""OpenID Connect: the keys of registered issuers, and the verification of their tokens."""
