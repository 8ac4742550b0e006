"""Which versions of MinIO a cleanup may delete."""

from contextlib import closing
from copy import replace
from types import SimpleNamespace

from sos.tools.movers.conversion.manifest import Checklist, Manifest
from sos.tools.movers.importer.objects.pairs import Pair
from sos.tools.movers.importer.sources.listing import SourceVersion
from sos.tools.movers.importer.sources.local_tree import LocalVersion


def version_of(key, version_id):
    listed = SourceVersion(
        key=key,
        version_id=version_id,
        is_latest=False,
        is_marker=False,
        etag="etag",
        size_bytes=1,
        modified_ms=1,
        is_archived=False,
    )
    return LocalVersion(listed=listed, headers={}, tags={}, part_sizes=(), obstacle="", read=None)


def test_manifest_lists_only_unchanged_keys_with_a_copy_of_every_version(tmp_path):
    """P40: an upload of the same bytes by a client is no copy."""
    carried = version_of("carried", "1")
    uploaded = version_of("uploaded", "1")
    newer, older = version_of("partly", "2"), version_of("partly", "1")
    surveyed = [carried, uploaded, newer, older]
    path = tmp_path / "manifest"
    with closing(Checklist()) as checklist:
        for version in surveyed:
            checklist.expect("photos", version)
        for version in (carried, uploaded, newer):
            copy = SimpleNamespace(origin=None if version is uploaded else version.listed.origin)
            checklist.confirm("photos", Pair(version.listed, copy, is_copy=True, is_in_order=True))
        path.write_bytes(b"".join(checklist.fingerprints()))

    with closing(Manifest()) as manifest, path.open("rb") as file:
        manifest.include(file)
        listed = [version for version in surveyed if manifest.has_version("photos", version)]
        assert listed == [carried]
        assert not manifest.has_version("photos", replace(carried, tags={"added": "later"}))
