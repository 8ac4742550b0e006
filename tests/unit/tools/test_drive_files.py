"""Only the names that MinIO writes in .minio.sys count as its files."""

from sos.tools.movers.conversion.drive_files import Foreign, SystemFile, walk_system

UUID = "0a1b2c3d-0000-4000-8000-0123456789ab"
OWN = {
    "format.json",
    "pool.bin/xl.meta",
    "buckets/.usage.json.bkp/xl.meta",
    "buckets/.minio.sys/buckets/.usage.json/fs.json",
    "buckets/photos/.metadata.bin/xl.meta",
    "buckets/photos/policy.json",
    "buckets/photos/a/key.bak/fs.json",
    f"buckets/photos/.metacache/{UUID}/block-0.s2/xl.meta",
    f"config/config.json/{UUID}/part.1",
    f"config/history/{UUID}.kv/xl.meta",
    "config/iam/users/ann.bak/identity.json/xl.meta",
    "config/iam/policydb/users/ann.json",
    f"multipart/{'a' * 64}/{UUID}/{UUID}/part.1.meta",
    f"tmp/.trash/{UUID}/xl.meta.bkp",
}
COPIES = {
    "pool.bin/old/xl.meta",
    "buckets/photos.bak/.metadata.bin/xl.meta",
    "buckets/photos.bak/policy.json",
    "buckets/photos/.metadata.bin.bak/xl.meta",
    "buckets/photos/saved/.metadata.bin/xl.meta",
    f"config/config.json/{UUID}.bak/part.1",
    "config/history/saved/xl.meta",
    "config/iam/users.bak/ann/identity.json",
    "config/iam/users/ann/identity.json.old/xl.meta",
    "config/iam/policydb/users-2023/ann.json/xl.meta",
    "multipart/saved/xl.meta",
    f"tmp/saved/{UUID}/part.1",
}


def test_copies_inside_minios_folders_are_foreign(tmp_path):
    for name in OWN | COPIES:
        path = tmp_path / ".minio.sys" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    items = list(walk_system(tmp_path, {"photos"}))
    for kind, names in ((SystemFile, OWN), (Foreign, COPIES)):
        assert {item.path.partition("/")[2] for item in items if isinstance(item, kind)} == names
