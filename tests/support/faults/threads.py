"""Prevents this process from starting threads, as if it had reached its cgroup limit."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def no_new_threads() -> Iterator[None]:
    """Make thread creation fail by requesting a stack that is too large to allocate."""
    before = threading.stack_size(1 << 62)
    try:
        yield
    finally:
        threading.stack_size(before)
