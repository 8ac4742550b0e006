"""Checks a node's JSON against the declared type of the reply.

Another release may add fields, so ``--json`` prints the document and never the decoded value.
"""

from __future__ import annotations

from typing import TypeVar, cast

import msgspec

from sos.admin.client import AdminRefused, for_terminal

_T = TypeVar("_T")


def decode(document: object, kind: type[_T]) -> _T:
    """Ignore unknown fields, and use the defaults for those that an older node omits."""
    try:
        return msgspec.convert(document, kind)
    except msgspec.ValidationError as error:
        raise AdminRefused(
            f"cannot read the node's reply ({for_terminal(str(error))}): use the `sos` of the "
            "node's release"
        ) from error


def checked(document: object, kind: type[_T]) -> _T:
    """Return the document itself as a TypedDict, for a command that extends it for ``--json``."""
    decode(document, kind)
    return cast("_T", document)
