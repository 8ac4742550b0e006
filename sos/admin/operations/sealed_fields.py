"""Encrypts and decrypts the secrets of a request body, which is signed but may travel in clear.

A field whose JSON name is `sealed_NAME` declares the secret NAME. Clients and handlers use the
clear text, as the attribute NAME. The node accepts that text in JSON only if the body also has a
field with the JSON name NAME, which an earlier release has documented.
"""

import secrets
from collections.abc import Iterator
from typing import Final

from sos.admin.messages import JsonObject
from sos.admin.signing import RANDOM_BYTES, seal_secret, unseal_secret

_PREFIX: Final = "sealed_"


def seal_fields(body: type, document: JsonObject, signer_secret: str) -> None:
    """Replace the secrets in ``document`` by their sealed forms."""
    for clear, sealed in _secret_fields(body):
        if isinstance(document.get(clear), str):
            salt = secrets.token_bytes(RANDOM_BYTES)
            document[sealed] = seal_secret(signer_secret, document.pop(clear), salt=salt)


def unseal_fields(body: type, document: JsonObject, signer_secret: str) -> None:
    """Reverse ``seal_fields``. Raises: ValueError."""
    for clear, sealed in _secret_fields(body):
        # An empty text is not sealed. It must not pass for an absent secret beside a clear field.
        if isinstance(text := document.get(sealed), str) and (text or clear != sealed):
            del document[sealed]
            document[clear] = unseal_secret(signer_secret, text)
            if document[clear] is None:
                raise ValueError(f"{sealed} was not sealed with the signer's secret key")


def _secret_fields(body: type) -> Iterator[tuple[str, str]]:
    """Yield the JSON names under which each secret is decoded, and under which it travels."""
    names: tuple[str, ...] = getattr(body, "__struct_encode_fields__", ())
    for name in names:
        if name.startswith(_PREFIX):
            clear = name.removeprefix(_PREFIX)
            yield clear if clear in names else name, name
