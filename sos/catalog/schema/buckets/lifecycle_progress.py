"""The position of a bucket's lifecycle scan, from which the next leader continues. Pure."""

from __future__ import annotations

from sos.base.values import value


@value()
class LifecycleProgress:
    """How far one scan has come. It decides only when a key is examined, and never what expires."""

    rules_digest: bytes  # Of the bucket's id and rules. The scan starts again if they change.
    day: int  # When the scan began, in days since 1970.
    after_key: str | None  # All keys up to this one are done. None once the scan is complete.
