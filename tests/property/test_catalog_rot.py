"""Bit flips in the catalog's file. LMDB has no checksums, so a damaged key can hide rows."""

import mmap
import os
import random
import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from copy import replace
from functools import partial
from pathlib import Path

import lmdb
import pytest

from sos.base.errors import EXIT_DAMAGE, Corruption, FatalStop
from sos.catalog.integrity.check_markers import suspect
from sos.catalog.integrity.free_pages import check_pages
from sos.catalog.integrity.parallel_scan import scan_in_parallel
from sos.catalog.integrity.probe import probe
from sos.catalog.schema import keys
from sos.catalog.schema.codec import encode_members
from sos.catalog.schema.commands import Command, PutBucketSetting
from sos.catalog.schema.model import BlobId, Body, BucketSetting
from sos.catalog.store.catalog_store import CatalogStore
from sos.catalog.store.reader import CatalogReader
from tests.support.faults.corruption import overwrite_bytes
from tests.support.faults.pages import free_number, free_root
from tests.support.samples.catalog import (
    NODES,
    ROOT,
    Log,
    blob_body,
    blob_id,
    create_bucket,
    delete,
    formation,
    inline_body,
    put,
    run,
)

FLIPS = 400
OBJECTS = 120
BODY = b"the bytes that were acknowledged"
DIED = {-signal.SIGBUS, -signal.SIGSEGV, -signal.SIGABRT}


@pytest.mark.parametrize("at", [0, keys.PREFIX_BYTES + 7], ids=["table", "id"])
def test_corrupt_key_does_not_end_a_scan_early(tmp_path: Path, at: int) -> None:
    """P12: a comparison ends at the last blob, so a member could be in sync without later ones."""
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket())
    with store.view() as view:
        assert view.last_blob() == b""
    for number in (1, 2):
        run(store, log, put(f"key-{number}", blob_body(number)))
    with store.view() as view:
        last = view.last_blob()
        assert last == view.blobs()[-1].blob
    store.close()
    file, key = tmp_path / "1" / "data.mdb", keys.blob_key(BlobId(last))
    corrupt = bytearray(key)
    corrupt[at] ^= 0x10
    file.write_bytes(file.read_bytes().replace(key, corrupt))

    with (
        closing(CatalogReader(tmp_path)) as reader,
        reader.view() as view,
        pytest.raises(Corruption),
    ):
        view.last_blob()


def _name(number: int) -> str:
    return f"dir-{number // 7:03}/key-{number:03}"


def _answers(catalog: Path, count: int) -> Iterator[bool]:
    """Return whether each lookup and listing that detects no corruption is correct."""
    names = [_name(number) for number in range(count)]
    folders = sorted({name[:8] for name in names})
    with closing(CatalogReader(catalog)) as reader, reader.view() as view:
        bucket = view.bucket("bucket")
        assert bucket is not None
        listed = partial(view.list_keys, bucket.bucket_id, after="", limit=1000)
        for name in names:
            with suppress(Corruption):
                yield view.object(bucket.bucket_id, name) is not None
        for folder in folders:
            with suppress(Corruption):
                found = [one.key for one in listed(prefix=folder, delimiter="").objects]
                yield found == [name for name in names if name.startswith(folder)]
        with suppress(Corruption):
            yield listed(prefix="", delimiter="/").common_prefixes == folders


def test_corrupt_key_hides_no_object(tmp_path: Path) -> None:
    """P7: a corrupt key in a leaf or branch never yields "no such key", and a start detects it."""
    count = 150
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket())
    run(store, log, *(put(_name(number)) for number in range(count)))
    store.close()
    file = tmp_path / "1" / "data.mdb"
    sound = file.read_bytes()
    places = [found.start() for found in re.finditer(rb"dir-\d{3}/key-\d{3}", sound)]
    assert len(places) > count  # The other occurrences are in branch pages.

    for number, place in enumerate(places):
        corrupt = bytearray(sound)
        corrupt[place + (-1, 0, 6, 14)[number % 4]] ^= 0x10 if number % 8 < 4 else 0x40
        file.write_bytes(corrupt)
        answers = list(_answers(tmp_path, count))
        assert all(answers), place
        if len(answers) <= count + len(range(0, count, 7)):  # A lookup has detected the corruption.
            with pytest.raises(Corruption):
                probe(tmp_path)


@pytest.mark.parametrize("body", [blob_body, inline_body])
def test_corrupt_key_hides_no_blob(tmp_path: Path, body: Callable[[int], Body]) -> None:
    """P13: the GC deletes a blob that has no row, so a corrupt key must not hide the row."""
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket(), *(put(_name(number), body(number)) for number in range(9)))
    blob = blob_id(4)
    _corrupt_key(tmp_path, (keys.blob_key if body is blob_body else keys.inline_key)(blob))

    with store.view() as view, pytest.raises(Corruption):
        view.blob(blob)
    _ends_damaged(store, log, delete(_name(4)))


def test_startup_check_finds_a_corrupt_free_list(tmp_path: Path) -> None:
    """All rows are intact and `sos recover` can keep them, but new writes would overwrite some."""
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket(), *(put(_name(n), inline_body(n)) for n in range(OBJECTS)))
    run(store, log, delete(_name(4)))
    store.close()
    file = tmp_path / "1" / "data.mdb"
    sound = file.read_bytes()
    probe(tmp_path)

    for place in (free_number(file), free_root(file)):  # The latter is the page's own number.
        for bit in range(8):
            corrupt = bytearray(sound)
            corrupt[place] ^= 1 << bit
            file.write_bytes(corrupt)
            with pytest.raises(Corruption):
                probe(tmp_path)


def test_parallel_scan_covers_every_row(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sos.catalog.integrity.probe.PARALLEL_BYTES_MIN", 0)
    monkeypatch.setattr("sos.catalog.integrity.parallel_scan.LEAVES_PER_CHILD", 7)
    count = 500
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket(), *(put(_name(number)) for number in range(count)))
    with store.view() as view:
        record_sum = view.digests().record_sum
    store.close()
    file = tmp_path / "1" / "data.mdb"
    sound = file.read_bytes()

    assert [scan_in_parallel(file, processes) for processes in (1, 3)] == [record_sum] * 2
    probe(tmp_path)

    for number in range(0, count, 100):
        name = _name(number).encode()
        file.write_bytes(sound.replace(name, name[:-1] + b"!"))
        assert scan_in_parallel(file, 3) is None
        with pytest.raises(Corruption, match="catalog table objects"):
            probe(tmp_path)


def test_parallel_scan_finds_damage_between_intact_rows(tmp_path: Path) -> None:
    """Every checksum and the record sum are right, but a lookup or a later write would go wrong."""
    with closing(CatalogStore.create(tmp_path, formation())) as store:
        run(store, Log(), create_bucket(), *(put(_name(number)) for number in range(150)))
    file = tmp_path / "1" / "data.mdb"
    sound = file.read_bytes()
    assert scan_in_parallel(file, 2) is not None
    # A page's flags are at offset 10. A branch has the first key of each leaf.
    branch, leaf = 1, 2
    places = {
        (sound[key.start() - key.start() % mmap.PAGESIZE + 10], key[0]): key.start()
        for key in re.finditer(rb"dir-\d{3}/key-\d{3}", sound)
    }
    name = max(name for flags, name in places if flags == branch and name < _name(120).encode())
    in_branch, in_leaf = places[branch, name], places[leaf, name]
    second_node = in_leaf - in_leaf % mmap.PAGESIZE + 18
    offsets = sound[second_node : second_node + 4]
    damages = {
        "branch key too high": (in_branch, _name(int(name[-3:]) + 1).encode()),
        "branch key too low": (in_branch, _name(int(name[-3:]) - 1).encode()),
        "rows swapped": (second_node, offsets[2:] + offsets[:2]),
        "used page is free": (free_number(file), (in_leaf // mmap.PAGESIZE).to_bytes(8, "little")),
    }

    for damage, (at, written) in damages.items():
        file.write_bytes(sound[:at] + written + sound[at + len(written) :])
        assert scan_in_parallel(file, 2) is None, damage


def test_a_file_may_end_before_its_last_page_where_that_is_free(tmp_path: Path) -> None:
    """LMDB skips pages that one transaction allocates and frees, even beyond the reserved space."""
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket())
    for number in range(3):
        run(store, log, put(_name(number)))
    passing = [put(name, inline_body(ord(name), bytes(16_000))) for name in "ab"]
    run(store, log, *passing, delete("a"), delete("b"))
    space = store.space()
    assert store.file.stat().st_size < space.live_bytes + space.free_bytes
    store.close()

    probe(tmp_path)

    os.truncate(store.file, space.live_bytes + 2 * mmap.PAGESIZE - 1)  # two meta pages
    with pytest.raises(Corruption, match="bytes of"):
        probe(tmp_path)


def test_pages_of_another_layout_are_not_called_damaged(tmp_path: Path) -> None:
    """The environment can select LMDB 1.0's format, which must not keep a node from starting."""
    with (
        lmdb.open(str(tmp_path), lib_version=1) as environment,
        environment.begin(write=True) as txn,
    ):
        txn.put(b"key", b"value")

    check_pages(tmp_path / "data.mdb")


def test_corrupt_request_key_is_detected_when_it_expires(tmp_path: Path) -> None:
    """Apply finds the corrupt key even if no client resends the request."""
    store, log = CatalogStore.create(tmp_path, formation(), dedupe_entries=1), Log()
    run(store, log, create_bucket())
    run(store, log, put("first"))
    _corrupt_key(tmp_path, keys.REQUEST + b"session1" + (1).to_bytes(8, "big"), at=-5)
    _ends_damaged(store, log, put("second"))


def test_corrupt_request_result_expires_harmlessly(
    tmp_path: Path,
) -> None:
    """The result is never read again, and a single-node cluster could not be rebuilt."""
    store, log = CatalogStore.create(tmp_path, formation(), dedupe_entries=1), Log(requests=1)
    run(store, log, create_bucket(), put("one"), put("other"))
    with store.view() as view:
        # No search ends next to this row.
        _, (_, value), _ = view.scan_rows(keys.REQUEST, keys.REQUEST)
    overwrite_bytes(store.file, value, value[:-1] + bytes([value[-1] ^ 1]))

    with closing(store):
        run(store, log, put("first"))
        run(store, log, put("second"))
        with store.view() as view:
            assert view.scan_digest() == view.digests().record_sum


@pytest.mark.parametrize("buckets", range(4))  # This varies which of two equal keys a search finds.
def test_key_corrupted_into_a_duplicate_is_not_deleted_instead(
    tmp_path: Path, buckets: int
) -> None:
    """Request ids can differ by one bit. Deleting the wrong row would erase the evidence."""
    store, log = CatalogStore.create(tmp_path, formation(), dedupe_entries=1), Log(requests=1)
    run(store, log, create_bucket())
    run(store, log, put("key"), *(create_bucket(f"other-{n}") for n in range(buckets)))
    _corrupt_key(tmp_path, keys.REQUEST + b"session1" + (3).to_bytes(8, "big"), bit=1)

    with closing(store), pytest.raises(FatalStop) as stopped:  # noqa: PT012 - either entry
        run(store, log, put("second"))
        run(store, log, put("third"))

    assert stopped.value.exit_code == EXIT_DAMAGE


def test_corrupt_key_does_not_leak_a_released_inline_body(tmp_path: Path) -> None:
    """A new body redirects the search to the corrupt key. This member must not keep the row."""
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket(), *(put(_name(n), inline_body(n)) for n in range(3)))
    _corrupt_key(tmp_path, keys.inline_key(blob_id(2)), at=keys.PREFIX_BYTES + 7, bit=1)

    _ends_damaged(store, log, put(_name(1), inline_body(10)))


def _misleading(catalog: Path, body: Callable[[int], Body]) -> tuple[CatalogStore, Log]:
    """Store nine blobs, and corrupt the last key so that it exceeds the next ids."""
    store, log = CatalogStore.create(catalog, formation()), Log()
    run(store, log, create_bucket(), *(put(_name(n), body(n)) for n in range(9)))
    _corrupt_key(catalog, (keys.blob_key if body is blob_body else keys.inline_key)(blob_id(8)))
    return store, log


def test_corrupt_key_is_detected_behind_a_new_row(tmp_path: Path) -> None:
    """The search ends between two intact rows, but the failure must be reported as corruption."""
    store, log = _misleading(tmp_path, inline_body)
    run(store, log, put("new", inline_body(10)))

    _ends_damaged(store, log, delete(_name(8)))


def test_new_blob_cannot_mask_a_corrupt_key(tmp_path: Path) -> None:
    """P13: otherwise an earlier blob would seem provably absent, and the GC would delete its
    file.
    """
    store, log = _misleading(tmp_path, blob_body)

    _ends_damaged(store, log, put("new", blob_body(10)))


def test_corrupt_key_does_not_truncate_missing_replica_cleanup(tmp_path: Path) -> None:
    """Otherwise only this member would keep the rest of the list, and its digest would differ."""
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket(), put("key", blob_body(1, NODES[:2])))
    _corrupt_key(tmp_path, keys.missing_replica_key(NODES[2], blob_id(1)), at=keys.PREFIX_BYTES + 1)

    with closing(store), pytest.raises(FatalStop) as stopped:
        store.apply([log.payload(encode_members(formation(2).members))])

    assert stopped.value.exit_code == EXIT_DAMAGE


def test_row_is_not_duplicated_when_its_key_is_corrupt(tmp_path: Path) -> None:
    """A row that is replaced without being read would otherwise count twice in the record sum."""
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    setting = PutBucketSetting(
        access_key=ROOT, bucket="bucket", setting=BucketSetting.CORS, document=b"rules"
    )
    run(store, log, create_bucket(), setting)
    with store.view() as view:
        (bucket,) = view.buckets()
    _corrupt_key(tmp_path, keys.setting_key(bucket.bucket_id, BucketSetting.CORS))

    _ends_damaged(store, log, replace(setting, document=b"other rules"))


def test_key_with_invalid_utf8_is_corruption(tmp_path: Path) -> None:
    """A key must be verified before it is decoded, or listings and the scrub would report a bug."""
    with closing(CatalogStore.create(tmp_path, formation())) as store:
        run(store, Log(), create_bucket(), put("first"), put("the-object"), put("then"))
        _corrupt_key(tmp_path, b"the-object", bit=0x80)
        _corrupt_key(tmp_path, keys.access_key_key(ROOT), bit=0x80)

        with store.view() as view:
            (bucket,) = view.buckets()
            with pytest.raises(Corruption):
                view.access_keys(limit=9)
            with pytest.raises(Corruption):
                view.objects_of(bucket.bucket_id, set(), ("", 0), 9)


def _corrupt_key(catalog: Path, row_key: bytes, *, at: int = -1, bit: int = 0x40) -> None:
    """Corrupt a key in place, because the store has the file open."""
    corrupt = bytearray(row_key)
    corrupt[at] ^= bit
    with (catalog / "1" / "data.mdb").open("r+b") as file:
        for found in re.finditer(re.escape(row_key), file.read()):
            os.pwrite(file.fileno(), corrupt, found.start())


def _ends_damaged(store: CatalogStore, log: Log, command: Command) -> None:
    with closing(store), pytest.raises(FatalStop) as stopped:
        run(store, log, command)
    assert stopped.value.exit_code == EXIT_DAMAGE


def test_zeroed_pages_are_damage_to_the_core_too(tmp_path: Path) -> None:
    """The core reads its catalog every second, and must report corruption instead of a bug."""
    file = tmp_path / "1" / "data.mdb"
    with closing(CatalogStore.create(tmp_path, formation())) as store, file.open("r+b") as opened:
        os.pwrite(opened.fileno(), bytes(file.stat().st_size - 8192), 8192)
        with pytest.raises(Corruption):
            store.view()


def test_a_page_that_a_write_finds_damaged_is_no_error_of_the_disk(tmp_path: Path) -> None:
    """A start reads little of a large catalog, so the node would fail at the same entry forever."""
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(store, log, create_bucket())
    run(store, log, *(put(_name(number)) for number in range(150)))
    file = tmp_path / "1" / "data.mdb"
    with file.open("r+b") as opened:
        opened.seek(opened.read().index(_name(75).encode()) // 4096 * 4096)
        opened.write(bytes(4096))

    _ends_damaged(store, log, put(_name(75)))


def test_a_large_catalog_is_read_in_full_when_it_is_suspect(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The catalog is read in full once, after its core has crashed."""
    monkeypatch.setattr("sos.catalog.integrity.probe.SCANNED_BYTES_MAX", 0)
    store, log = CatalogStore.create(tmp_path, formation()), Log()
    run(
        store,
        log,
        create_bucket(),
        put("first", inline_body(1)),
        put("key", inline_body(2, BODY)),
        put("last", inline_body(3)),
    )
    store.close()
    suspect(tmp_path)
    probe(tmp_path)
    file = tmp_path / "1" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(BODY, BODY.upper()))
    probe(tmp_path)

    suspect(tmp_path)

    with pytest.raises(Corruption):
        probe(tmp_path)


def test_no_flipped_bit_of_the_catalog_gives_a_wrong_answer(tmp_path: Path) -> None:
    """P7, P11: either the startup check finds the flip, or every object is still intact."""
    store, log = CatalogStore.create(tmp_path / "catalog", formation()), Log()
    run(store, log, create_bucket())
    for number in range(OBJECTS):
        run(store, log, put(f"key-{number:03}", inline_body(number, BODY)))
    store.close()
    reported: Counter[str] = Counter()
    position = 0
    while position < FLIPS:
        # As at a start, the check runs in a child process. A crash of LMDB counts as detection.
        child = subprocess.run(
            [sys.executable, "-m", "tests.property.test_catalog_rot", str(tmp_path), str(position)],
            capture_output=True,
            text=True,
            check=False,
        )
        words = child.stdout.split()
        reported.update(words)
        position += len(words)
        if child.returncode:
            assert child.returncode in DIED, child.stderr
            reported["found"] += 1
            position += 1

    assert set(reported) == {"found", "harmless"}, reported
    assert reported["found"] > FLIPS // 10


def _answer(catalog: Path) -> str:
    try:
        probe(catalog)
    except Corruption:
        return "found"
    reader = CatalogReader(catalog)
    try:
        with reader.view() as view:
            bucket = view.bucket("bucket")
            # If the newest meta page is damaged, the catalog is one transaction behind. The journal
            # has the rest.
            for number in range(min(OBJECTS, view.applied_index - 2)):
                record = bucket and view.object(bucket.bucket_id, f"key-{number:03}")
                if not record or not record.blob or view.inline_body(record.blob) != BODY:
                    return f"wrong-answer-for-{number}"
    finally:
        reader.close()
    return "harmless"


def _main(directory: Path, first: int) -> None:
    """Print one word for each flip from ``first`` on."""
    file = directory / "catalog" / "1" / "data.mdb"
    sound = (directory / "sound").read_bytes() if first else file.read_bytes()
    (directory / "sound").write_bytes(sound)
    used_bytes = len(sound.rstrip(b"\0"))
    for number in range(first, FLIPS):
        place = random.Random(number).randrange(8 * used_bytes)
        data = bytearray(sound)
        data[place // 8] ^= 1 << place % 8
        file.write_bytes(data)
        sys.stdout.write(_answer(directory / "catalog") + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    _main(Path(sys.argv[1]), int(sys.argv[2]))
