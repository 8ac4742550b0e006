"""Fills a catalog with writes, for tests of its LMDB file."""

import subprocess
import sys

from sos.catalog.store.catalog_store import CatalogStore
from tests.support.samples.catalog import Log, create_bucket, formation, inline_body, put, run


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
