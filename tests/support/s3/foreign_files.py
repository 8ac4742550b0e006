"""Puts files that are not MinIO's on a drive, as people and NAS systems do."""

import shutil
import uuid

_AT_THE_TOP = (
    *("notes.txt", "My Documents/tax.pdf", "@eaDir/index", "#recycle/old.doc"),
    *("lost+found/#12", ".Trash-1000/files/draft", "line\nbreak", "latin-1-\udce4"),
)
_IN_SYSTEM_FOLDER = ("format.json.bak", "config/iam/export.zip", "buckets/notes.txt", "certs/key")
_IN_BUCKET = ("contract.pdf", "2021/wedding.jpg", "@eaDir/thumbnail.jpg", "split/part.1")
_IN_KEY_FOLDER = (".DS_Store", "xl.meta.orig", "part.1", "@eaDir/xl.meta@SynoEAStream")
_IN_DATA_FOLDER = ("Thumbs.db", "part.1.bak", "part.99", "recovered/part.1")


def add_foreign_files(draw, drive, outside, *, links_to_objects):
    """Return the new files and links. The links lead into ``outside``.

    A link to a folder with objects counts as lost data, because it may hide a part of the volume.
    """
    key_folders = sorted(path.parent for path in drive.glob("[!.]*/**/xl.meta"))
    data_folders = sorted(path.parent for path in drive.glob("[!.]*/**/*-*-*/part.1"))
    buckets = sorted({drive / path.relative_to(drive).parts[0] for path in key_folders})
    unknown_data = f"{uuid.UUID(int=draw.getrandbits(128), version=4)}/part.1"
    shutil.copytree(draw.choice(key_folders), outside / "object")
    shutil.copytree(draw.choice(data_folders), outside / "parts")
    targets = ["." if links_to_objects else "parts", "object/xl.meta", "missing"]
    copied = drive / ".minio.sys" / draw.choice(["config", "config/iam", "buckets"])
    backup = shutil.copytree(copied, copied.with_suffix(".bak"))
    added = {path for path in backup.rglob("*") if path.is_file()}
    for folders, names in (
        ([drive], _AT_THE_TOP),
        ([drive / ".minio.sys"], _IN_SYSTEM_FOLDER),
        (buckets, _IN_BUCKET),
        (key_folders, (*_IN_KEY_FOLDER, unknown_data)),
        (data_folders, _IN_DATA_FOLDER),
    ):
        for name in draw.sample(names, draw.randint(2, len(names))):
            path = draw.choice(folders) / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(draw.randbytes(draw.choice([0, 100, 100])))
            added.add(path)
        link = draw.choice(folders) / "Shared Link"
        link.symlink_to(outside / draw.choice(targets))
        added.add(link)
    return added
