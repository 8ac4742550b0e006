"""The backup format: pinned bytes, the specification, runs, and damaged files."""

import asyncio
import json
import random
from pathlib import Path

import pytest

from sos.tools.movers.backup.body_index import BodyIndex
from sos.tools.movers.backup.body_reader import Unreadable, read_bodies
from sos.tools.movers.backup.errors import DamagedFile, NewerBackupFormat, WrongPassphrase
from sos.tools.movers.backup.manifest import Manifest, next_backup_id
from sos.tools.movers.backup.packs import PIECE_BYTES, PackWriter, Piece
from sos.tools.movers.backup.repository import Repository
from sos.tools.movers.backup.row_copier import difference
from sos.tools.movers.backup.runs import RUNS_MAX, RunWriter, merge_runs, read_rows, runs_to_extend
from sos.tools.movers.backup.uploads import Uploads
from sos.tools.transfer.directory_destination import DirectoryDestination
from sos.tools.transfer.locks import LockKind, hold_lock
from tests.unit.tools.backup_specification import SpecifiedReader

GOLDEN = Path(__file__).parents[1] / "golden" / "backup.json"
PASSPHRASES = {"plain": None, "encrypted": "pass\u00e9"}
A, B, C = (bytes([number]) * 16 for number in (1, 2, 3))
CATALOGS = [{b"a": b"1", b"b": b"2", b"c": b"3"}, {b"a": b"1", b"b": b"changed", b"d": b"4"}]
BODIES = {A: b"first body", B: b"", C: b"third body"}

each_kind = pytest.mark.parametrize("kind", PASSPHRASES)


def new_repository(directory, kind="plain"):
    destination = DirectoryDestination(str(directory))
    return asyncio.run(Repository.initialize(destination, PASSPHRASES[kind]))


def opened(directory, passphrase=None):
    return asyncio.run(Repository.open(DirectoryDestination(str(directory)), passphrase))


def golden(directory, kind):
    for name, content in json.loads(GOLDEN.read_text())[kind].items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_bytes(bytes.fromhex(content))
    return opened(directory, PASSPHRASES[kind])


async def add_backup(repository, catalog):
    """Store ``catalog`` as a change of the latest backup, and return the manifest."""

    async def batches():
        rows = sorted(catalog.items())
        for at in range(0, len(rows), 37):
            yield rows[at : at + 37]

    backup_ids = await repository.backup_ids()
    base = runs_to_extend((await repository.manifest()).runs) if backup_ids else ()
    async with Uploads() as uploads, hold_lock(repository.destination, LockKind.BACKUP) as lock:
        writer = RunWriter(repository, uploads)
        async for changes in difference(merge_runs(repository, base), batches()):
            await writer.add(changes)
        manifest = Manifest(
            backup_id=next_backup_id(backup_ids),
            created_ms=1,
            sos_version="0.4.0",
            cluster_id="ab" * 16,
            lineage="cd" * 32,
            index=2,
            feature_level=8,
            bucket_count=3,
            object_count=4,
            size_bytes=5,
            row_count=len(catalog),
            body_count=6,
            body_bytes=7,
            lost_count=0,
            written_bytes=9,
            runs=(*base, await writer.finish()),
        )
        await repository.write_manifest(manifest, lock)
    return manifest


async def add_bodies(repository, bodies):
    async with Uploads() as uploads:
        writer = PackWriter(repository, uploads)
        for blob, body in bodies.items():
            for at in range(0, len(body) or 1, PIECE_BYTES):
                await writer.add(Piece(blob, len(body), at, body[at : at + PIECE_BYTES]))
        await writer.finish()


async def rows_of(repository, manifest, *key_range):
    return [row async for row in read_rows(repository, manifest, *key_range)]


async def catalogs_of(repository):
    manifests = [await repository.manifest(each) for each in await repository.backup_ids()]
    return [dict(await rows_of(repository, manifest)) for manifest in manifests]


async def bodies_of(repository, blobs):
    """Return each body, or None if it is unreadable."""
    bodies = {}
    async with await BodyIndex.load(repository) as index:
        async for item in read_bodies(repository, index, blobs):
            is_unreadable = isinstance(item, Unreadable)
            bodies[item.blob] = None if is_unreadable else bodies.get(item.blob, b"") + item.data
    assert list(bodies) == list(blobs)
    return bodies


def flip(path, offset):
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(content)


@each_kind
def test_pinned_backup_stays_readable(tmp_path, kind):
    repository = golden(tmp_path, kind)

    assert asyncio.run(catalogs_of(repository)) == CATALOGS
    assert asyncio.run(bodies_of(repository, [C, A, B])) == BODIES
    specified = SpecifiedReader(tmp_path, PASSPHRASES[kind])
    assert (specified.backups(), specified.bodies()) == (CATALOGS, BODIES)


@each_kind
def test_new_backup_follows_the_specification(tmp_path, kind):
    repository, draw = new_repository(tmp_path, kind), random.Random(1).randbytes
    bodies = {A: draw(PIECE_BYTES), B: draw(4 * PIECE_BYTES + 1), C: b"small"}
    asyncio.run(add_bodies(repository, bodies))
    for catalog in CATALOGS:
        asyncio.run(add_backup(repository, catalog))

    specified = SpecifiedReader(tmp_path, PASSPHRASES[kind])
    assert (specified.backups(), specified.bodies()) == (CATALOGS, bodies)
    assert asyncio.run(bodies_of(repository, [B, C, A])) == bodies


def test_long_history_keeps_every_backup_and_few_runs(tmp_path):
    repository, rng = new_repository(tmp_path), random.Random(2)
    catalog = {rng.randbytes(4): rng.randbytes(4000) for _ in range(600)}
    run_counts = []
    for number in range(24):
        manifest = asyncio.run(add_backup(repository, catalog))
        run_counts.append(len(manifest.runs))
        rows, (start, end) = sorted(catalog.items()), sorted(rng.sample(list(catalog), 2))
        assert asyncio.run(rows_of(repository, manifest)) == rows
        in_range = [row for row in rows if start <= row[0] < end]
        assert asyncio.run(rows_of(repository, manifest, start, end)) == in_range
        for key in rng.sample(list(catalog), 3 if number < 18 else 100):
            del catalog[key]
            catalog[rng.choice([key, rng.randbytes(4)])] = rng.randbytes(4000)
            catalog[rng.randbytes(4)] = rng.randbytes(4000 if number >= 18 else 0)

    assert max(run_counts) == RUNS_MAX
    assert run_counts[RUNS_MAX] == 2, "the deltas are merged, and the base stays"
    assert 1 in run_counts[RUNS_MAX:], "large deltas start a new base"


@each_kind
def test_damage_in_a_pack_affects_only_its_body(tmp_path, kind):
    repository = golden(tmp_path, kind)
    (pack,) = tmp_path.glob("packs/*")
    flip(pack, 0)

    assert asyncio.run(bodies_of(repository, BODIES)) == {**BODIES, A: None}
    asyncio.run(add_bodies(repository, {A: BODIES[A]}))
    assert asyncio.run(bodies_of(repository, BODIES)) == BODIES


def test_damaged_piece_ends_its_body(tmp_path):
    repository = new_repository(tmp_path)
    asyncio.run(add_bodies(repository, {A: bytes(2 * PIECE_BYTES + 1), B: b"next"}))
    flip(*tmp_path.glob("packs/*"), PIECE_BYTES + 100)

    assert asyncio.run(bodies_of(repository, [A, C, B])) == {A: None, C: None, B: b"next"}


def test_packs_are_readable_without_index_files(tmp_path):
    repository = golden(tmp_path, "plain")
    flip(*tmp_path.glob("indexes/*"), 3)

    assert asyncio.run(bodies_of(repository, BODIES)) == BODIES


@each_kind
def test_file_is_invalid_under_another_name(tmp_path, kind):
    repository = golden(tmp_path, kind)
    first, second = sorted(tmp_path.glob("manifests/*"))
    first.replace(second)

    with pytest.raises(DamagedFile, match=second.name):
        asyncio.run(repository.manifest())


def test_passphrase_is_compared_in_normal_form(tmp_path):
    golden(tmp_path, "encrypted")

    assert opened(tmp_path, "passe\u0301").sealing.is_encrypted
    with pytest.raises(WrongPassphrase, match="wrong passphrase"):
        opened(tmp_path, "passe")


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        (b'"version": 1', b'"version": 2', NewerBackupFormat),
        (b'"scrypt_p": 2', b'"scrypt_p": 3', DamagedFile),
        (b"65536", b"65536000000", DamagedFile),
        (b"}\n", b"", DamagedFile),
    ],
)
def test_bad_config_is_not_reported_as_a_wrong_passphrase(tmp_path, old, new, error):
    content = bytes.fromhex(json.loads(GOLDEN.read_text())["encrypted"]["config"])
    (tmp_path / "config").write_bytes(content.replace(old, new))

    with pytest.raises(error):
        opened(tmp_path, PASSPHRASES["encrypted"])
