"""The values, names and document forms that both a node and its clients use. Pure.

A module belongs here only if a command needs it too, because commands import no server package.
``signer`` signs every S3 request that SOS sends, except those of `sos prove` and `sos bench`.
"""
