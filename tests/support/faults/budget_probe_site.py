"""A ``sitecustomize`` module that turns the garbage collector off, and reports what is held.

Each process with an event loop listens on the socket ``PID`` beside this file. A request is a line
of JSON with the name of a method of ``Probe`` and its arguments. See ``budget_probes``.

Budgets and slots are found by their types, among all objects of the process. An open scope is found
as a generator that is suspended inside ``with`` or ``try``. A new limit is therefore covered
without a change here.
"""

import ast
import asyncio
import errno
import gc
import json
import os
import socket
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from functools import cache
from pathlib import Path
from traceback import walk_tb
from types import AsyncGeneratorType, CoroutineType, GeneratorType

HOME = Path(__file__).parent
# These scopes hold nothing, and each idle connection between nodes has them.
TIMEOUTS = ("deadline", "_stretched_timeout")


@cache
def _guarded_lines(path):
    """Return the lines of a source file that have a ``with`` or a ``finally`` around them."""
    return {
        line
        for node in ast.walk(ast.parse(Path(path).read_text()))
        if isinstance(node, ast.With | ast.AsyncWith) or getattr(node, "finalbody", None)
        for line in range(node.lineno, node.end_lineno + 1)
    }


def _place(frame):
    return f"{frame.f_globals['__name__']}.{frame.f_code.co_qualname}"


def _is_in_sos(frame):
    return frame is not None and frame.f_globals.get("__name__", "").startswith("sos.")


def _usage(item):
    """Return the name of a budget, slot or scope, and how much of it is in use."""
    kind = type(item)
    if kind in (GeneratorType, AsyncGeneratorType):
        frame = item.gi_frame if kind is GeneratorType else item.ag_frame
        if _is_in_sos(frame) and frame.f_lineno in _guarded_lines(frame.f_code.co_filename):
            return f"scope in {_place(frame)}", frame.f_code.co_name not in TIMEOUTS
    elif kind is CoroutineType:
        if _is_in_sos(item.cr_frame) and item.cr_code.co_qualname == "S3App.handle":
            return "running requests", 1
    elif kind is asyncio.Semaphore:
        return f"slots of {item.creator}", item.size - item._value
    elif kind is asyncio.Lock:
        return "locks", item.locked()
    elif kind.__name__ == "MemoryBudget":
        return f"budget of {item._limit_bytes} bytes", item.used_bytes
    elif kind.__name__ == "BufferLedger":
        return "held bytes", item.held_bytes
    elif kind.__name__ == "WriteWindow":
        return "write window", len(item._admitted) + len(item._waiting)
    elif kind.__name__ == "PinKeeper":
        is_waiting = not item._timer.cancelled() and item._timer.when() > 0
        return "pins", is_waiting or not all(task.done() for task in item._tasks)
    elif kind.__name__ == "_Region":  # No limit counts these, but memory must stay bounded.
        return "pooled buffers", 1
    return "", 0


def _blob_descriptors():
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            path = os.readlink(f"/proc/self/fd/{name}")
            if ("/blobs/" in path or "/blob-disk/" in path) and not path.endswith("lock"):
                yield path


class Probe:
    """Answers the test's requests for one process."""

    def __init__(self, loop):
        self._loop = loop
        self._hits = 0
        self._undo = []
        self._resumed = threading.Event()
        self._abandoned = []

    def start(self):
        # An abandoned generator is never closed, so that it keeps whatever it holds.
        sys.set_asyncgen_hooks(finalizer=self._keep_if_open)
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(str(HOME / str(os.getpid())))
        listener.listen()
        threading.Thread(target=self._serve, args=(listener,), daemon=True).start()

    def _keep_if_open(self, generator):
        if _usage(generator)[1]:
            self._abandoned.append(generator)

    def _serve(self, listener):
        async def call(name, *arguments):
            return getattr(self, name)(*arguments)

        while True:
            with suppress(OSError), listener.accept()[0] as connection:
                request = json.loads(connection.makefile().readline())
                result = asyncio.run_coroutine_threadsafe(call(*request), self._loop).result()
                connection.sendall(json.dumps(result).encode() + b"\n")

    def in_use(self):
        assert not gc.isenabled()
        used = Counter({f"descriptor of {path}": 1 for path in _blob_descriptors()})
        objects = gc.get_objects()
        kinds = {kind for kind in set(map(type, objects)) if _is_watched(kind)}
        for item in [item for item in objects if type(item) in kinds]:
            name, amount = _usage(item)
            used[name] += amount
        return {name: amount for name, amount in used.items() if amount}

    def kept_errors(self):
        """Describe the errors that still have their frames, the usual cause of a cycle."""
        return Counter(
            f"{type(item).__name__} in "
            + " > ".join(frame.f_code.co_qualname for frame, _ in walk_tb(item.__traceback__))
            for item in gc.get_objects()
            if issubclass(type(item), BaseException) and item.__traceback__ is not None
        )

    def hits(self):
        return self._hits

    def heal(self):
        """End all faults, and restore all constants."""
        self._hits = 0
        self._resumed.set()
        self._resumed = threading.Event()
        while self._undo:
            setattr(*self._undo.pop())

    def _replace(self, owner, name, value):
        self._undo.append((owner, name, getattr(owner, name)))
        setattr(owner, name, value)

    def set_constant(self, module, name, value):
        self._replace(sys.modules[module], name, value)

    def break_files(self, method, fault, from_offset):
        """Let ``pwrite``, ``fsync`` or the reads of blob files hang, or fail with an errno."""
        from sos.host.storage.disk import SystemFile, as_disk_full

        resumed = self._resumed

        def broken(original):
            def call(file, *arguments):
                is_blob = "/blobs/" in file._path or "/blob-disk/" in file._path
                if is_blob and (not arguments or arguments[-1] >= from_offset):
                    self._hits += 1
                    if fault == "hang":
                        resumed.wait()
                    else:
                        time.sleep(0.02)  # More pieces are queued meanwhile.
                        number = getattr(errno, fault)
                        raise as_disk_full(OSError(number, os.strerror(number)), file._path)
                return original(file, *arguments)

            return call

        names = [method]
        if method == "pread":
            names = ["pread", "pread_into"]
            self._replace(SystemFile, "pread_cached", lambda *_: False)
        for name in names:
            self._replace(SystemFile, name, broken(getattr(SystemFile, name)))

    def cut_transfers(self, block_count):
        """Abort each connection of the blob port once it has received this many long frames."""
        from sos.blob.rpc.connection import BlobConnection

        original, counts = BlobConnection._take, Counter()

        def take(connection, kind, payload):
            original(connection, kind, payload)
            if len(payload) > 1 << 16:
                counts[id(connection)] += 1
                if counts[id(connection)] >= block_count:
                    del counts[id(connection)]
                    self._hits += 1
                    connection.abort()

        self._replace(BlobConnection, "_take", take)

    def exhaust_upload_memory(self):
        """Hold more than any limit allows, as a bug would."""
        for ledger in [item for item in gc.get_objects() if type(item).__name__ == "BufferLedger"]:
            self._hits += 1
            self._replace(ledger, "held_bytes", 1 << 40)


def _is_watched(kind):
    names = ("MemoryBudget", "BufferLedger", "WriteWindow", "PinKeeper", "_Region")
    types = (GeneratorType, AsyncGeneratorType, CoroutineType, asyncio.Semaphore, asyncio.Lock)
    return kind in types or kind.__name__ in names


def _install():
    gc.disable()
    gc.enable = gc.freeze = lambda: None
    gc.collect = lambda *_: 0
    create_semaphore, run = asyncio.Semaphore.__init__, asyncio.Runner.run

    def create_recorded(semaphore, value=1):
        create_semaphore(semaphore, value)
        semaphore.size = value
        semaphore.creator = _place(sys._getframe(1))

    def run_probed(runner, coroutine, **options):
        runner.get_loop().call_soon(Probe(runner.get_loop()).start)
        return run(runner, coroutine, **options)

    asyncio.Semaphore.__init__ = create_recorded
    asyncio.Runner.run = run_probed


if __name__ == "sitecustomize":
    _install()
