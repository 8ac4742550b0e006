"""Fills a catalog with writes, for tests of its LMDB file."""

import random
import subprocess
import sys
from collections.abc import Iterator

from sos.catalog.schema.commands import Command
from sos.catalog.store.catalog_store import CatalogStore
from tests.support.samples.catalog import (
    NODES,
    Log,
    blob_body,
    copy,
    create_bucket,
    delete,
    formation,
    inline_body,
    put,
    run,
)

PAGE = 4096
SECTOR = 512


def puts(log, count):
    """Entries of about 16 KiB each."""
    numbers = range(log.index, log.index + count)
    return [log.entry(put(f"key-{n}", inline_body(n, b"x" * 16_000))) for n in numbers]


def new_store(path):
    store, log = CatalogStore.create(path, formation()), Log()
    run(store, log, create_bucket())
    return store, log


def write_in_another_process(path, count):
    """Returns the applied index. That process has a map of 1 TiB, and records it in the file."""
    script = (
        "import sys\n"
        "from tests.support.catalog.writers import CatalogStore, Log, puts\n"
        "store = CatalogStore.open(sys.argv[1])\n"
        "log = Log(index=store.applied()[0], requests=store.applied()[0])\n"
        "store.apply(puts(log, int(sys.argv[2]))); store.close(); print(log.index)\n"
    )
    return int(subprocess.check_output([sys.executable, "-c", script, path, str(count)]))


def workload(log: Log, generator: random.Random) -> Iterator[Command]:
    """Yield inline and blob puts, copies and deletes, so that pages are freed and reused."""
    for _ in range(generator.randrange(1, 5)):
        number = generator.randrange(10_000_000)
        key = f"key-{generator.randrange(12)}"
        choices: list[Command] = [
            put(key, inline_body(number, generator.randbytes(generator.randrange(9000)))),
            put(key * 80, blob_body(number, NODES[:2])),
            copy(f"key-{generator.randrange(12)}", key),
            delete(key),
            delete(key * 80),
        ]
        yield generator.choice(choices)
