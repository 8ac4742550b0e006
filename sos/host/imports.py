"""Imports large modules with less CPU time than the import statement needs."""

import gc
import os
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, nullcontext
from importlib import import_module


def preload(modules: Iterable[str]) -> None:
    """Import modules that stay loaded. Only a process that SOS owns may call this.

    Garbage collection is paused, because imports create many objects and almost no garbage. The
    modules must not need the system's CA certificates while they are imported.
    """
    missing = [module for module in modules if module not in sys.modules]
    if not missing:
        return
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        # Another thread could read the changed environment.
        with _without_authorities() if threading.active_count() == 1 else nullcontext():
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
