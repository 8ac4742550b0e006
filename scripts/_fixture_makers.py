"""The archives of `release_fixtures.py`, by name. A name begins with its release."""

from functools import partial

import _fixture_states as states
import _fixture_volumes as volumes
from _fixture_contents import BLOB, put, record_buckets, write_basics, write_features
from _fixture_journals import record_journals
from _fixture_workshop import COMMITS, Workshop

from sos.catalog.schema.codec import encode_formation
from tests.support.cluster.identity import allow, aws_client, create_user, policy
from tests.support.cluster.nodes import TestNode
from tests.support.cluster.objects import catalog_view
from tests.support.cluster.operator import s3_client
from tests.support.release.fixtures import STORED_HOST, WAIT_S

_POINTS = ("import.stored", "convert.before_finish")


def single_node(workshop: Workshop) -> None:
    """A cleanly stopped node with every feature, its journal, and its backups."""
    with workshop.cluster() as cluster:
        (node,) = cluster.nodes
        workshop.start(cluster)
        with catalog_view(node) as view:
            formed = encode_formation(view.formation())
        write_basics(node)
        record_buckets(workshop, node, "basics", "basics")
        if workshop.since("0.4.0"):  # This one does not compress, so it is made early.
            workshop.sos(node, "backup", "create", workshop.directory / "encrypted-backup")
        write_features(workshop, node)
        if workshop.since("0.6.0"):
            _pull_mirror(workshop, node)
        with workshop.recording(node, "buckets") as ask:
            names = [row["Name"] for row in ask("root", "s3", "list_buckets", {})["Buckets"]]
        others = [name for name in names if name not in ("basics", "data-account")]
        record_buckets(workshop, node, "buckets", *others)
        if workshop.since("0.2.0"):
            with workshop.recording(node, "identities") as ask:
                ask("sos", "key", "list")
                ask("sos", "account", "list")
        if workshop.since("0.4.0"):
            backup = workshop.directory / "backup"
            workshop.sos(node, "backup", "create", backup, "--no-encryption")
        workshop.manifest["level"] = node.status().get("level", 1)
        assert cluster.stop_node(node, deadline_s=WAIT_S) == 0
    record_journals(workshop, node, formed)


def _pull_mirror(workshop: Workshop, node: TestNode) -> None:
    """Mirror the versioned bucket ``pulled``, whose source denies the key ``secret`` to a user."""
    with workshop.cluster(directory=workshop.scratch / "source") as site:
        (source,) = site.nodes
        workshop.start(site)
        s3 = s3_client(source)
        s3.create_bucket(Bucket="pulled")
        s3.put_bucket_versioning(Bucket="pulled", VersioningConfiguration={"Status": "Enabled"})
        for key, size in (("open", 100), ("open", BLOB), ("secret", 100)):
            put(s3, "pulled", key, size, Tagging="a=b")
        reads = allow("s3:GetObject", "arn:aws:s3:::pulled/*")
        user, _ = create_user(aws_client(source, "iam"), "app", reads)
        _, key = create_user(aws_client(node, "iam"), "app", reads)
        workshop.credentials["app"] = [key["AccessKeyId"], key["SecretAccessKey"]]
        denial = reads | {"Effect": "Deny", "Resource": "arn:aws:s3:::pulled/secret"}
        s3.put_bucket_policy(Bucket="pulled", Policy=policy(denial | {"Principal": {"AWS": user}}))
        site.stop_node(source, deadline_s=WAIT_S)
        source.host = STORED_HOST
        workshop.start(site)
        verb = "create" if workshop.since("0.9.0") else "add"
        workshop.sos(node, "mirror", verb, "pulled", "--from", source.endpoint)
        workshop.sos(node, "mirror", "wait", "pulled", "--timeout", f"{WAIT_S}s")
    with workshop.recording(node, "mirror") as ask:
        assert ask("root", "s3", "put_object", {"Bucket": "pulled", "Key": "x"}) == "AccessDenied"
        for name in ("open", "secret") if workshop.since("0.7.0") else ():
            ask("app", "s3", "get_object", {"Bucket": "pulled", "Key": name})


MAKERS = {
    **dict.fromkeys(COMMITS, single_node),
    **dict.fromkeys(("0.3.0-cluster", "0.6.0-cluster", "0.8.0-cluster"), states.killed_cluster),
    "0.5.0-disks": states.blob_disks,
    "0.5.0-passphrases": states.passphrases,
    "0.6.0-drives": states.drives,
    "0.6.0-mirror": states.mirror,
    "0.6.0-policies": states.policies,
    "0.6.0-minio-policy": states.minio_policy,
    "0.7.0-tasks": states.unfinished_tasks,
    "0.8.0-failover": states.failover,
    "0.8.0-fast-clock": states.fast_clock,
    "0.8.0-scan-and-hold": states.scan_and_hold,
    "0.8.0-torn": states.torn_catalog,
    "0.7.0-volume": volumes.rich,
    "0.7.0-volume-4": partial(volumes.rich, drive_count=4),
    "0.7.0-volume-carried": partial(volumes.rich, is_wholly_carried=True),
    "0.7.0-volume-changed": volumes.changed_on_both_sides,
    "0.7.0-volume-ignored": volumes.ignored_writes,
    "0.7.0-volume-small": volumes.small,
    **{f"0.7.0-volume-{point}": partial(volumes.interrupted, point=point) for point in _POINTS},
    **{f"0.7.0-volume-4-{point}": partial(volumes.missed_end, point=point) for point in _POINTS},
    "0.8.0-volume-ldap": volumes.ldap,
    "0.8.0-volume-4-ldap": partial(volumes.ldap, drive_count=4),
    "0.8.0-volume-region": volumes.stored_region,
    "0.8.0-volume-small": volumes.small,
}
