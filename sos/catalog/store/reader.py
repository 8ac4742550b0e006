"""A gateway's read-only access to its own node's catalog, next to the core that writes it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from sos.base.errors import NodeUnavailable, Shortage, SosError, shortage_of
from sos.base.telemetry import log
from sos.catalog.store.environment import (
    MAP_BYTES,
    Environment,
    LmdbError,
    LmdbMemoryError,
    MapLost,
    MapResizedError,
    MapResizer,
    copy_environment,
    generation_directory,
    live_bytes,
    map_bytes,
    meaning_of,
    open_reader,
    read_pointer,
)
from sos.catalog.store.views import View, open_view

_REOPENS_MAX = 10


class ViewBehind(SosError):
    """This node's catalog does not hold what was asked for yet: wait, take another view."""


class CatalogReader:
    """Opens views of the generation that ``current`` names. One per process; not fork-safe.

    A reader that stays in a replaced environment would see its old state for ever (measured), so a view that is
    older than the barrier's answer makes it read the pointer again.
    """

    def __init__(self, directory: str | Path) -> None:
        self._directory = Path(directory)
        self._resizer = MapResizer()
        self._logged_shortage = ""
        self._is_closed = False  # by a lack of address space; the next view reopens
        self._generation, self._environment = self._open_current()
        self._has_small_map = map_bytes(self._environment) < MAP_BYTES

    @property
    def generation(self) -> int:
        """The generation that views are taken from."""
        return self._generation

    def view(self, index: int = 0, generation: int = 0) -> View:
        """A view with applied index at least ``index``, or of a newer generation than ``generation``.

        Raises: ViewBehind; Corruption; Unavailable: no slot for another reader, no descriptor or no memory.
        """
        view = self._begin()
        if self._generation >= generation and view.applied_index >= index:
            return view
        view.close()
        if self.refresh():
            view = self._begin()
            # A snapshot that was installed after the barrier holds all that was applied before it.
            if self._generation > generation > 0 or view.applied_index >= index:
                return view
            view.close()
        raise ViewBehind(f"index {index} is not applied yet")

    def refresh(self) -> bool:
        """Adopt another generation if the pointer names one; whether it did. Raises: Corruption, Unavailable."""
        with self._reporting_shortage():
            if not self._is_closed and read_pointer(self._directory) == self._generation:
                self._resizer.grow_ahead(self._environment)
                return False
            try:
                self._generation, self._environment = self._open_current()
            except Shortage as error:
                # The map of the replaced generation may be what leaves no room for the new one.
                if self._is_closed or not self._resizer.close_if_unused(self._environment):
                    self._log_shortage(error)
                    raise
                self._is_closed = True
                self._generation, self._environment = self._open_current()
            self._is_closed = False
        return True

    def copy_snapshot(self, file: str | Path) -> None:
        """A consistent, compacted copy of the current generation in a new durable file.

        Long: run it in a thread, after ``refresh`` in the thread that takes the views: an environment may be
        opened only once in a process. Raises: FileExistsError, LmdbError, OSError.
        """
        with self._resizer.pinned():
            copy_environment(self._environment, Path(file))

    def live_bytes(self) -> int:
        """What a copy takes."""
        return live_bytes(self._environment)

    def close(self) -> None:
        """Close the environment; open views end."""
        self._environment.close()

    def _begin(self) -> View:
        if self._is_closed:
            self.refresh()
        elif self._has_small_map:
            with self._reporting_shortage():
                self._resizer.grow_ahead(self._environment)
        while True:
            try:
                return open_view(self._environment, self._generation)
            except MapResizedError as error:  # the catalog has outgrown this process's map
                with self._reporting_shortage():
                    if not self._resizer.grow(self._environment):
                        raise NodeUnavailable("its catalog map must grow and is in use") from error

    @contextmanager
    def _reporting_shortage(self) -> Iterator[None]:
        """Raises: Unavailable, for a lack of address space, memory or descriptors."""
        try:
            yield
        except LmdbMemoryError as error:
            if isinstance(error, MapLost):
                self._environment.close()
                self._is_closed = True
            self._log_shortage(error)
            raise Shortage(str(error)) from error
        except OSError as error:
            if (shortage := shortage_of(error)) is None:
                raise
            raise shortage from error

    def _log_shortage(self, error: Exception) -> None:
        """Log a cause once, although every request meets it."""
        if str(error) != self._logged_shortage:
            self._logged_shortage = str(error)
            log.error("catalog.map.failed", reason=str(error))

    def _open_current(self) -> tuple[int, Environment]:
        """Open what the pointer names; it may be replaced, and its directory removed, in between."""
        for _ in range(_REOPENS_MAX):
            generation = read_pointer(self._directory)
            try:
                path = generation_directory(self._directory, generation)
                return generation, open_reader(path)
            except LmdbError as error:
                is_outgrown = isinstance(error, MapResizedError)
                if is_outgrown or read_pointer(self._directory) != generation:
                    continue
                meaning = meaning_of(error)
                if meaning is None:
                    raise
                raise meaning from error
        raise ViewBehind("the catalog is being replaced over and over")
