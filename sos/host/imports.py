"""Imports large modules with less CPU time and memory than the import statement needs."""

import gc
import os
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import FunctionType, ModuleType


def preload(modules: Iterable[str]) -> None:
    """Import modules that stay loaded. Only a process that SOS owns may call this.

    Garbage collection is paused, because imports create many objects and almost no garbage. The
    modules must not need the system's CA certificates while they are imported. Functions of SOS
    lose their annotations once their module has run, so only a decorator can rely on those.
    """
    missing = [module for module in modules if module not in sys.modules]
    if not missing:
        return
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        # Another thread could read the changed environment.
        is_alone = threading.active_count() == 1
        with _without_authorities() if is_alone else nullcontext(), _without_annotations():
            for module in missing:
                import_module(module)
        gc.freeze()
    finally:
        if was_enabled:
            gc.enable()


@contextmanager
def _without_authorities() -> Iterator[None]:
    """Hide the system's CA certificates.

    Importing aiohttp parses them twice for its default TLS contexts, which takes a third of the
    import's time. SOS always passes its own context.
    """
    former = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = os.devnull
    try:
        yield
    finally:
        if former is None:
            del os.environ["SSL_CERT_FILE"]
        else:
            os.environ["SSL_CERT_FILE"] = former


@contextmanager
def _without_annotations() -> Iterator[None]:
    """Free the annotations of SOS's functions, which would take 7 MiB in each node.

    Python keeps a second function beside each annotated one, to compute its annotations on demand.
    Those are freed after each module, because only the next imports can reuse the scattered memory.
    """
    if PathFinder not in sys.meta_path:  # Another import system has replaced it.
        yield
        return
    finder = _Finder()
    sys.meta_path.insert(sys.meta_path.index(PathFinder), finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target) if name.startswith("sos.") else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        members = list(vars(module).values())
        for member in members.copy():
            if isinstance(member, type) and member.__module__ == self.name:
                members += vars(member).values()
        for member in members:
            function = member.fget if type(member) is property else member
            if type(function) is FunctionType and function.__module__ == self.name:
                function.__annotate__ = None
