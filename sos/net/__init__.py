"""Networking that all ports share: addresses, binding, accepting, name resolution and TLS.

The wire protocols are in the packages that use them. Read ``listener`` first.
"""
