"""The kinds of copy, each made with the commands and the defaults that the manual gives.

A kind is a generator. It makes its first run and yields. After the source has changed, it yields a
function that returns the ``Copy`` for a bucket's name.
"""

import shutil
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from sos.base.errors import StartRefused
from tests.support.cluster import backups
from tests.support.copies.protections import Trait
from tests.support.copies.requests import NEW, OLD, READER, successful
from tests.support.copies.sources import Minio, Sos, root_at
from tests.support.moves.sites import run_command
from tests.support.s3.conversion import Server


class Copy(NamedTuple):
    port: int
    bucket: str
    command: tuple = ()  # Makes the copy. Empty if the kind has copied all buckets at once.


@dataclass(frozen=True, kw_only=True)
class Kind:
    name: str
    steps: Callable
    source: type
    ages: tuple[str, ...] = (OLD, NEW)  # The objects that the copy has.
    stays_public: bool = False  # A bucket that was always public has a public copy.
    sets_up_bucket: bool = True  # Otherwise the operator's settings decide about later uploads.
    keeps_changed_keys: bool = True  # Otherwise it may deactivate a key whose rights have changed.
    omits: dict[Trait, str] = field(default_factory=dict)  # What it does not promise, and why.


KINDS = []
_OTHER_USERS = {Trait.IDENTITY: "The other cluster's users have their own policies."}
_PAUSED = {Trait.EXPIRY: "The rules stay paused, which the expiration header does not show."}
_OLDER_STATE = {Trait.LOCK: "The locks were added after the copied state."}


def kind(source, **options):
    def declare(steps):
        name = steps.__name__.replace("_", "-")
        KINDS.append(Kind(name=name, steps=steps, source=source, **options))
        return steps

    return declare


def _at(site, bucket, *words):
    return Copy(site.node.s3_port, bucket, (*words, *backups.admin(site.node)))


def _empty_site(sites, *flags):
    site = sites.new_site()
    site.node.flags += flags
    site.start()
    return site


def _site_with_namesakes(sites, master_keys=()):
    """Start a cluster whose users and accounts have the names and the keys of the source's."""
    site = sites.new_site()
    site.master_keys += master_keys
    target = Sos(site)
    for user in (READER, "banned"):
        target.create_user(user)
    for account in ("partner", "guest"):
        target.create_account(account)
    return site


def back_up(site, sites):
    backup = sites.new_path("backup")
    site.run("backup", "create", backup, "--no-encryption")
    return backup


# --- imports --------------------------------------------------------------------------------------
def _import_words(source, carries_identities):
    if isinstance(source, Minio):
        source.start()
    flags = ("--identities",) if carries_identities and isinstance(source, Minio) else ()
    return "import", "--from", root_at(source.port).endpoint, *flags


def _import_all(world, target):
    words = _import_words(world.source, carries_identities=True)
    run_command(*words, *backups.admin(target.node), exit_codes=(0, 1))
    return lambda bucket: Copy(target.node.s3_port, bucket)


def _import_twice(world, target):
    def copy(bucket):
        has_identity = Trait.IDENTITY in world.buckets[bucket].protection.traits
        return _at(target, bucket, *_import_words(world.source, has_identity), "--bucket", bucket)

    _import_all(world, target)
    yield
    yield copy


@kind(Sos, stays_public=True, omits=_OTHER_USERS)
def import_from_sos(world, sites):
    yield
    yield _import_all(world, _site_with_namesakes(sites))


@kind(Sos, stays_public=True, omits=_OTHER_USERS)
def second_import_from_sos(world, sites):
    yield from _import_twice(world, _site_with_namesakes(sites))


@kind(Minio, stays_public=True)
def import_from_minio(world, sites):
    yield
    yield _import_all(world, _empty_site(sites))


@kind(Minio, stays_public=True, keeps_changed_keys=False)
def second_import_from_minio(world, sites):
    target = _empty_site(sites)
    runs = _import_twice(world, target)
    next(runs)
    for name, bucket in world.buckets.items():
        if Trait.IDENTITY in bucket.protection.traits:
            assert successful(bucket.guarded([OLD]), target.node.s3_port, name), "no key to refuse"
    yield
    copy = next(runs)
    # Keys that MinIO has narrowed stop the import of every bucket, until they are deactivated.
    command = copy("always-private").command
    assert "--replace identities" in run_command(*command, exit_codes=(1,))
    run_command(*command, "--replace", "identities")
    yield copy


@kind(Minio, stays_public=True, omits={Trait.CORS: "The origins are a setting of this server."})
def import_into_minio_mode(world, sites):
    yield
    yield _import_all(world, _empty_site(sites, "--s3-compat=minio"))


# --- conversions ----------------------------------------------------------------------------------
def _minio_server(sites, drive):
    directory = sites.new_path("server")
    directory.mkdir()
    server = Server(directory, [drive])
    server.store = root_at(server.port)
    return server


@kind(Minio, stays_public=True)
def conversion(world, sites):
    """Go back to MinIO after a conversion, and later convert its volume again."""
    minio = world.source
    minio.stop()
    with _minio_server(sites, minio.drive).serving():
        pass
    minio.start()
    yield
    minio.stop()
    server = _minio_server(sites, minio.drive)
    assert "--ignore-minio-writes" in server.refusal()
    shutil.rmtree(minio.drive / ".sos")
    sites.enter_context(server.serving())
    yield lambda bucket: Copy(server.port, bucket)


@kind(Minio, stays_public=True)
def store_restore_of_a_conversion(world, sites):
    yield
    world.source.stop()
    drive, backup, restored = map(sites.new_path, ("drive", "backup", "restored"))
    shutil.copytree(world.source.drive, drive, ignore=shutil.ignore_patterns(".sos"))
    server = _minio_server(sites, drive)
    with server.serving():
        run_command("backup", "create", backup, "--data", drive, "--no-encryption")
    run_command("restore", backup, "--data", restored)
    server.drives = [restored]
    sites.enter_context(server.serving())
    yield lambda bucket: Copy(server.port, bucket)


# --- restores -------------------------------------------------------------------------------------
def _restore(site, backup, suffix=""):
    def copy(bucket):
        words = ("restore", backup, "--bucket", bucket, "--into", bucket + suffix)
        return _at(site, bucket + suffix, *words)

    return copy


def _restored_store(world, sites):
    site = sites.new_site()
    site.master_keys = world.source.site.master_keys
    site.restore(world.backup)
    site.start()
    return site


@kind(Sos, stays_public=True)
def store_restore(world, sites):
    yield
    port = _restored_store(world, sites).node.s3_port
    yield lambda bucket: Copy(port, bucket)


@kind(Sos)
def restore_under_a_new_name(world, sites):
    yield
    yield _restore(world.source.site, world.backup, "-restored")


@kind(Sos, ages=(OLD,), omits=_OLDER_STATE | _PAUSED)
def restore_of_an_older_backup(world, sites):
    backup = back_up(world.source.site, sites)
    yield
    yield _restore(world.source.site, backup, "-older")


@kind(Sos, sets_up_bucket=False, omits=_PAUSED)
def second_restore_into_one_bucket(world, sites):
    site = world.source.site
    first = _restore(site, back_up(site, sites), "-twice")
    for bucket in world.buckets:
        with suppress(StartRefused):  # One user is denied tagged objects from the start.
            run_command(*first(bucket).command)
    yield
    yield _restore(site, world.backup, "-twice")


@kind(Sos, omits=_OTHER_USERS)
def restore_in_another_cluster(world, sites):
    yield
    yield _restore(_site_with_namesakes(sites, world.source.site.master_keys), world.backup)


@kind(Sos, omits={Trait.COMPLIANCE: "Nobody can delete the original."})
def restore_after_deletion(world, sites):
    """The other kinds still need the source, so this one works in a clone."""
    yield
    site = _restored_store(world, sites)
    restore = _restore(site, back_up(site, sites))
    s3 = Sos(site).s3

    def copy(bucket):
        if Trait.LOCK in world.buckets[bucket].protection.traits:
            for row in s3.list_object_versions(Bucket=bucket)["Versions"]:
                version = {"Bucket": bucket, "Key": row["Key"], "VersionId": row["VersionId"]}
                s3.put_object_legal_hold(**version, LegalHold={"Status": "OFF"})
                s3.delete_object(**version, BypassGovernanceRetention=True)
        site.run("bucket", "delete", bucket, "--force", "--yes")
        return restore(bucket)

    yield copy


# --- forks ----------------------------------------------------------------------------------------
def _fork(site, suffix, *flags):
    return lambda bucket: _at(
        site, bucket + suffix, "bucket", "fork", bucket, bucket + suffix, *flags
    )


@kind(Sos, omits={Trait.LOCK: "A fork is writable."})
def fork(world, sites):
    yield
    yield _fork(world.source.site, "-fork")


@kind(Sos, ages=(OLD,), omits=_OLDER_STATE)
def fork_of_an_older_snapshot(world, sites):
    site = world.source.site
    for bucket in world.buckets:
        site.run("snapshot", "create", bucket, "older")
    yield
    yield _fork(site, "-older-fork", "--snapshot", "older")
