"""``@footprint`` declares the keys for which a command can change a GET or a HEAD. Pure.

A command without the decorator conflicts with every read, so a new command is safe by default.

The declaration is a promise about every other key of a bucket that is addressed by its own name and
has no object lock. Applying the command changes neither that key's versions and bytes, nor the
settings that a GET reads, nor anything that authorizes a request. The command may change what a GET
does not show, such as counters, history and the change feed.

The command may list further replicas or fragments, but must not unlist any. Other nodes would
delete those files while a read that has skipped the command still relies on them.

``tests/property/test_footprints.py`` checks each declaration against this promise.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

# Pairs of a bucket's name and a key. None means that the command conflicts with every read.
type Footprint = Sequence[tuple[str, str]] | None

FOOTPRINTS: Final[dict[type, Callable[[Any], Footprint]]] = {}


class _NamesOneKey(Protocol):
    @property
    def bucket(self) -> str: ...

    @property
    def key(self) -> str: ...


def footprint[Class: type](find_keys: Callable[[Any], Footprint]) -> Callable[[Class], Class]:
    """Return a class decorator that declares ``find_keys`` as the footprint of a command."""

    def declare(cls: Class) -> Class:
        FOOTPRINTS[cls] = find_keys
        return cls

    return declare


def own_key(command: _NamesOneKey) -> Footprint:
    return ((command.bucket, command.key),)


def no_keys(_: object) -> Footprint:
    return ()


def changed_keys(command: object) -> Footprint:
    """Return the buckets and keys whose answers ``command`` can change, or None for all of them.

    The caller must also treat a command that raises the feature level as a conflict.
    """
    find_keys = FOOTPRINTS.get(type(command))
    return None if find_keys is None else find_keys(command)
