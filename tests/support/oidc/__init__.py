"""OpenID Connect issuers that the tests start on loopback."""
