"""Reads and replaces the field of a record that belongs under the master key. Pure."""

from copy import replace
from typing import Any, Final

from sos.base.crypto.key_wrapping import WrappedKey

_Record = Any  # The record type of the table that declares the secret.


class Secret:
    """The ``WrappedKey`` at a path such as "source.secret". Any step of the path may be None."""

    def __init__(self, path: str) -> None:
        self.path = path

    def read(self, record: _Record) -> WrappedKey | None:
        """Return the secret. Its key id is "" if it predates the master key."""
        for name in self.path.split("."):
            record = None if record is None else getattr(record, name)
        assert record is None or isinstance(record, WrappedKey)
        return record

    def replaced(self, record: _Record, wrapped: WrappedKey) -> _Record:
        """Return a record that has a secret, with ``wrapped`` in its place."""
        return _replaced(record, self.path, wrapped)


def _replaced(record: _Record, path: str, wrapped: WrappedKey) -> _Record:
    name, _, rest = path.partition(".")
    inner = _replaced(getattr(record, name), rest, wrapped) if rest else wrapped
    return replace(record, **{name: inner})


class _SecretKey(Secret):
    """The secret of an access key, which has another field while it is unencrypted."""

    def read(self, record: _Record) -> WrappedKey | None:
        clear = WrappedKey("", record.secret_key.encode()) if record.secret_key else None
        return record.sealed_secret or clear

    def replaced(self, record: _Record, wrapped: WrappedKey) -> _Record:
        return replace(record, secret_key="", sealed_secret=wrapped)


class _DataKey(Secret):
    """The data key of an object or an upload, which is never unencrypted."""

    def read(self, record: _Record) -> WrappedKey | None:
        encryption = record.encryption
        if encryption is None or not encryption.key_id:  # A customer's key has no id.
            return None
        return WrappedKey(encryption.key_id, encryption.wrapped_key)

    def replaced(self, record: _Record, wrapped: WrappedKey) -> _Record:
        new = record.encryption._replace(key_id=wrapped.key_id, wrapped_key=wrapped.ciphertext)
        return replace(record, encryption=new)


SECRET_KEY: Final = _SecretKey("sealed_secret")
DATA_KEY: Final = _DataKey("encryption")
