"""A gateway's read-only access to its node's catalog, while the core writes it."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

from sos.base.errors import NodeUnavailable, Shortage, SosError, shortage_of
from sos.base.reporting.telemetry import log
from sos.catalog.store.catalog_store import CatalogStore, open_stores
from sos.catalog.store.environment import (
    MAP_BYTES,
    Environment,
    LmdbError,
    LmdbMemoryError,
    MapLost,
    MapResizedError,
    MapResizer,
    checkpoint_index,
    copy_environment,
    generation_directory,
    has_ample_map,
    live_bytes,
    map_bytes,
    open_reader,
    read_pointer,
    sync_commits,
    translate_error,
)
from sos.catalog.store.idle_readers import IdleReaders
from sos.catalog.store.reading.views import View, open_view

_REOPENS_MAX = 10


class ViewBehind(SosError):
    """This node has not applied the requested index yet. Wait, and then open another view."""


class ViewSource(Protocol):
    """What a gateway needs of its node's catalog. ``CatalogReader`` describes the methods."""

    def view(self, index: int = 0, generation: int = 0) -> View: ...

    def allows_long_views(self) -> bool: ...

    def refresh(self) -> bool: ...

    def check_idle(self) -> None: ...

    def copy_snapshot(self, file: str | Path) -> None: ...

    def write_snapshot(self, descriptor: int) -> None: ...

    def live_bytes(self) -> int: ...

    def checkpoint_index(self) -> int | None: ...

    def sync_commits(self) -> None: ...

    def close(self) -> None: ...


class StoreReader:
    """Reads a catalog through the ``CatalogStore`` that writes it in the same process.

    The store alone resizes, replaces and closes the environment. Without an open store, reads raise
    NodeUnavailable.
    """

    def __init__(self, directory: str | Path) -> None:
        self._real_path = os.path.realpath(directory)

    def view(self, index: int = 0, generation: int = 0) -> View:
        view = self._store().view()
        if view.generation > generation > 0 or view.applied_index >= index:
            return view
        view.close()
        raise ViewBehind(f"index {index} is not applied yet")

    def allows_long_views(self) -> bool:
        return self._store().allows_long_views()

    def refresh(self) -> bool:
        return False  # The store's generation is always the current one.

    def check_idle(self) -> None:
        """Do nothing: the store keeps the idle transactions."""

    def copy_snapshot(self, file: str | Path) -> None:
        self._store().copy_unchecked(file)

    def write_snapshot(self, descriptor: int) -> None:
        self._store().write_snapshot(descriptor)

    def live_bytes(self) -> int:
        return self._store().space().live_bytes

    def checkpoint_index(self) -> int | None:
        return checkpoint_index(self._store().file.parent.parent)

    def sync_commits(self) -> None:
        sync_commits(self._store().file.parent.parent)

    def close(self) -> None:
        """Do nothing: the environment belongs to the store."""

    def _store(self) -> CatalogStore:
        if (store := open_stores.get(self._real_path)) is None:
            raise NodeUnavailable("its catalog is closed")
        return store


class CatalogReader:
    """Opens views of the current generation. Use one reader per process, and do not fork.

    A replaced environment keeps showing its old state. The reader therefore rereads the ``current``
    pointer whenever a view is older than the read barrier requires.
    """

    def __init__(self, directory: str | Path) -> None:
        self._directory = Path(directory)
        self._resizer = MapResizer()
        self._idle = IdleReaders()
        self._logged_shortage = ""
        # Set when address space runs out. The next view reopens the environment.
        self._is_closed = False
        self._generation, self._environment = self._open_current()
        self._has_small_map = map_bytes(self._environment) < MAP_BYTES

    @property
    def generation(self) -> int:
        """The generation that views are taken from."""
        return self._generation

    def view(self, index: int = 0, generation: int = 0) -> View:
        """Return a view that includes ``index``, or whose generation is after ``generation``.

        Raises: ViewBehind; Corruption; Unavailable if reader slots, descriptors or memory run out.
        """
        view = self._begin()
        if self._generation >= generation and view.applied_index >= index:
            return view
        view.close()
        if self.refresh():
            view = self._begin()
            # A snapshot that was installed after the barrier includes everything applied before it.
            if self._generation > generation > 0 or view.applied_index >= index:
                return view
            view.close()
        raise ViewBehind(f"index {index} is not applied yet")

    def allows_long_views(self) -> bool:
        """Return False if this process may have to remap the file, which an open view prevents."""
        return not self._is_closed and has_ample_map(self._environment)

    def refresh(self) -> bool:
        """Switch to the current generation. Return whether the environment was reopened.

        Raises: Corruption, Unavailable.
        """
        with self._reporting_shortage():
            if not self._is_closed and read_pointer(self._directory) == self._generation:
                self._resizer.grow_ahead(self._environment)
                return False
            self._idle.release()
            try:
                self._generation, self._environment = self._open_current()
            except Shortage as error:
                # The old generation's map may be taking the address space that the new one needs.
                if self._is_closed or not self._resizer.close_if_unused(self._environment):
                    self._log_shortage(error)
                    raise
                self._is_closed = True
                self._generation, self._environment = self._open_current()
            self._is_closed = False
        return True

    def check_idle(self) -> None:
        """See ``IdleReaders.check``."""
        if not self._is_closed:
            self._idle.check(self._environment)

    def copy_snapshot(self, file: str | Path) -> None:
        """Write a consistent, compacted snapshot of the current generation to a new durable file.

        This is slow, so run it in a thread. Call ``refresh`` beforehand in the thread that opens
        views, because a process can open an environment only once. Raises: FileExistsError,
        LmdbError, OSError.
        """
        with self._resizer.pinned():
            copy_environment(self._environment, Path(file))

    def write_snapshot(self, descriptor: int) -> None:
        """Like ``copy_snapshot``, but write to a pipe. Raises: LmdbError."""
        with self._resizer.pinned():
            self._environment.copyfd(descriptor, compact=True)

    def live_bytes(self) -> int:
        """Return the approximate size of a snapshot."""
        return live_bytes(self._environment)

    def checkpoint_index(self) -> int | None:
        """See ``environment.checkpoint_index``."""
        return checkpoint_index(self._directory)

    def sync_commits(self) -> None:
        """See ``environment.sync_commits``."""
        sync_commits(self._directory)

    def close(self) -> None:
        """Close the environment, which ends all open views."""
        self._environment.close()

    def _begin(self) -> View:
        if self._is_closed:
            self.refresh()
        elif self._has_small_map:
            with self._reporting_shortage():
                self._resizer.grow_ahead(self._environment)
        while True:
            try:
                return open_view(self._environment, self._generation, self._idle)
            except MapResizedError as error:  # The catalog has outgrown this process's map.
                with self._reporting_shortage():
                    if not self._resizer.grow(self._environment):
                        raise NodeUnavailable("its catalog map must grow and is in use") from error

    @contextmanager
    def _reporting_shortage(self) -> Iterator[None]:
        """Convert a lack of address space, memory or descriptors to Unavailable."""
        try:
            yield
        except LmdbMemoryError as error:
            if isinstance(error, MapLost):
                self._idle.release()
                self._environment.close()
                self._is_closed = True
            self._log_shortage(error)
            raise Shortage(str(error)) from error
        except OSError as error:
            if (shortage := shortage_of(error)) is None:
                raise
            raise shortage from error

    def _log_shortage(self, error: Exception) -> None:
        """Log each cause once, although it affects every request."""
        if str(error) != self._logged_shortage:
            self._logged_shortage = str(error)
            log.error("catalog.map.failed", reason=str(error))

    def _open_current(self) -> tuple[int, Environment]:
        """Open the current generation. Retry if the core replaces and removes it meanwhile."""
        for _ in range(_REOPENS_MAX):
            generation = read_pointer(self._directory)
            try:
                path = generation_directory(self._directory, generation)
                return generation, open_reader(path)
            except LmdbError as error:
                is_outgrown = isinstance(error, MapResizedError)
                if is_outgrown or read_pointer(self._directory) != generation:
                    continue
                meaning = translate_error(error)
                if meaning is None:
                    raise
                raise meaning from error
        raise ViewBehind("the catalog was replaced during every attempt to open it")
