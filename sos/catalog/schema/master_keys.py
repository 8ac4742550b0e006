"""The record of the cluster's master keys. It holds their ids, and never a key. Pure.

See docs/internals/catalog.md, "Master keys".
"""

from __future__ import annotations

from sos.base.values import value


@value()
class MasterKeyState:
    """The master keys that the cluster has adopted, and the progress of rewrapping.

    New data keys and secrets are wrapped by ``current``. Rows may still be wrapped by a
    ``previous`` key. No row is wrapped by a ``retired`` key.

    A *pass* visits every row that can hold a wrapped key, and wraps it by ``current``. A pass that
    ends without ``is_dirty`` retires the previous keys.
    """

    current: str
    previous: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    position: bytes | None = None  # The row key at which the pass continues. None without a pass.
    is_dirty: bool = False  # During this pass, a row was written that the pass may have missed.
    step: int = 0  # Counts key changes and batches, so that apply can reject an outdated batch.
    rows_scanned: int = 0  # In this pass.
    rows_rewrapped: int = 0  # Since ``current`` was adopted.

    @property
    def key_ids(self) -> tuple[str, ...]:
        """The keys that a node needs in order to read this catalog, and that apply accepts."""
        return (*self.previous, self.current)
