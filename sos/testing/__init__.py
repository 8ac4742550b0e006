"""Runs real SOS clusters in tests, without root or Docker.

The public API is the names in ``__all__`` and the pytest fixtures in ``plugin``; see
docs/reference/python-api.md. Modules whose names start with an underscore may change.

pytest imports this package in every run, so its names are loaded on first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["AccessKey", "Cluster", "ClusterError"]

if TYPE_CHECKING:
    from sos.testing._cluster import AccessKey, Cluster, ClusterError
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module("sos.testing._cluster"), name)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
