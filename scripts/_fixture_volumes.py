"""Has a release convert the volumes of a real MinIO."""

import json
import shutil
import tempfile
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from unittest import mock

from _fixture_contents import content
from _fixture_workshop import Workshop

from tests.support.release.fixtures import STORED_HOST
from tests.support.s3 import conversion, minio_volumes
from tests.support.s3.conversion import LOCAL_KEYS, Server, fill_small, write_dog
from tests.support.s3.minio import Store
from tests.support.s3.minio_volumes import Served
from tests.support.s3.start_inputs import REGION, fs_volume, write_files


def _body(size_bytes: int) -> bytes:
    return content(str(size_bytes), size_bytes)


def _run_minio(workshop: Workshop, fill: Callable[[Store], object], drive_count: int = 1) -> Server:
    """Let MinIO write, record what it serves, and return the release's server for its drives."""
    with (
        mock.patch.object(minio_volumes, "content", _body),
        mock.patch.object(conversion, "content", _body),
    ):
        written = conversion.stopped_volume(workshop.directory, fill, drive_count=drive_count)
    _record(workshop, written.served)
    return _server(workshop, written.drives)


def _server(workshop: Workshop, drives: list[Path]) -> Server:
    workshop.manifest["drives"] = [drive.name for drive in drives]
    for path in set(workshop.directory.iterdir()) - set(drives):  # MinIO's own home and log.
        shutil.move(path, tempfile.mkdtemp(dir=workshop.scratch))
    server = Server(workshop.scratch, drives)
    server.tree = workshop.tree
    server.variables["SOS_LISTEN"] = f"{STORED_HOST}:{server.port + 2}"
    return server


def _record(workshop: Workshop, served: dict[str, list[Served]]) -> None:
    workshop.manifest["served"] = {name: [*map(asdict, rows)] for name, rows in served.items()}


def small(workshop: Workshop) -> None:
    with _run_minio(workshop, fill_small).serving():
        pass


def rich(workshop: Workshop, *, drive_count: int = 1, is_wholly_carried: bool = False) -> None:
    """Every kind of object, and identities. Only an unfinished upload is not carried over."""

    def fill(store: Store) -> None:
        minio_volumes.fill_rich(store)
        conversion.add_identities(store, workshop.scratch)
        if is_wholly_carried:
            s3, key = store.client(), "parts/unfinished"
            (found,) = s3.list_multipart_uploads(Bucket="plain", Prefix=key)["Uploads"]
            s3.abort_multipart_upload(Bucket="plain", Key=key, UploadId=found["UploadId"])

    server = _run_minio(workshop, fill, drive_count)
    with server.serving():
        workshop.manifest["rights"] = conversion.rights(server.store)
    if is_wholly_carried:
        _run_minio(workshop, lambda _: None)  # MinIO only reads.


def interrupted(workshop: Workshop, *, point: str) -> None:
    _run_minio(workshop, fill_small).kill_at(point)


def missed_end(workshop: Workshop, *, point: str) -> None:
    """The last drive was away from the failpoint on, while the store was finished and changed."""
    server = _run_minio(workshop, fill_small, 4)
    server.kill_at(point)
    drive = server.drives[-1]
    away = drive.rename(workshop.scratch / "away")
    drive.mkdir()
    with server.serving() as s3:
        s3.delete_bucket(Bucket="empty")
        write_dog(server.store)
        _record(workshop, minio_volumes.record(s3))
    drive.rename(workshop.scratch / "mount-point")
    away.rename(drive)


def ignored_writes(workshop: Workshop) -> None:
    """MinIO has written ``photos/dog`` and replaced ``empty/notes`` after the conversion."""

    def fill(store: Store) -> None:
        fill_small(store)
        store.client().put_object(Bucket="empty", Key="notes", Body=b"first")

    def write_later(store: Store) -> None:
        write_dog(store)
        store.client().put_object(Bucket="empty", Key="notes", Body=b"later")

    with _run_minio(workshop, fill).serving() as s3:
        served = minio_volumes.record(s3)
    with _run_minio(workshop, write_later).serving("--ignore-minio-writes"):
        _record(workshop, served)


def changed_on_both_sides(workshop: Workshop) -> None:
    """Each key of the bucket ``plain`` is named for what happened to it after the conversion."""

    def put(store: Store, key: str, size_bytes: int) -> None:
        store.client().put_object(Bucket="plain", Key=key, Body=_body(size_bytes))

    def fill(store: Store) -> None:
        store.client().create_bucket(Bucket="plain")
        for key in ("same", "new-in-sos", "new-in-minio", "tagged", "deleted"):
            put(store, key, 200_000)

    def write_later(store: Store) -> None:
        put(store, "new-in-minio", 7)
        tags = {"TagSet": [{"Key": "added", "Value": "later"}]}
        store.client().put_object_tagging(Bucket="plain", Key="tagged", Tagging=tags)

    with _run_minio(workshop, fill).serving():
        pass
    server = _run_minio(workshop, write_later)
    with server.serving("--ignore-minio-writes") as s3:
        put(server.store, "new-in-sos", 8)
        s3.delete_object(Bucket="plain", Key="deleted")


def ldap(workshop: Workshop, *, drive_count: int = 1) -> None:
    """Keys that LDAP had locked out in MinIO, and a user that was added after the conversion."""
    home = workshop.scratch
    server = _run_minio(workshop, lambda store: conversion.fill_with_keys(store, home), drive_count)
    with server.serving(MINIO_IDENTITY_LDAP_SERVER_ADDR="127.0.0.1:1"):
        assert conversion.working_keys(server.store) == LOCAL_KEYS
        conversion.mc(server.store, home, "mc admin user add store later later-secret")


def stored_region(workshop: Workshop) -> None:
    """An interrupted conversion that has not read MinIO's stored region."""
    drive = fs_volume(workshop.directory / "drive")
    stored = {"site": {"_": [{"key": "region", "value": REGION}]}}
    write_files(drive, {".minio.sys/config/config.json": json.dumps(stored)})
    _server(workshop, [drive]).kill_at("convert.before_finish")
