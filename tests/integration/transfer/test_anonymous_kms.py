"""Only MinIO mode serves aws:kms objects to anonymous clients. A copy must not open them."""

import pytest

from tests.support.cluster.anonymous_kms import (
    anonymous_status,
    by_import,
    by_promotion,
    by_restore,
    open_kms_findings,
    publish,
)
from tests.support.cluster.identity import allow, policy
from tests.support.cluster.nodes import MASTER_KEY, Cluster
from tests.support.cluster.operator import http_status, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    """The two sources by their mode, and a target in MinIO mode."""
    directory = tmp_path_factory.mktemp("stores")

    def store(name, mode):
        environment = {"SOS_MASTER_KEY": MASTER_KEY, "SOS_S3_COMPAT": mode}
        return Cluster(directory / name, count=1, environment=environment)

    with store("aws", "aws") as aws:
        aws.start()
        with store("minio", "minio") as minio:
            minio.start()
            with store("target", "minio") as target:
                target.start()
                yield {"aws": aws, "minio": minio, "target": target}


@pytest.mark.parametrize("copy", [by_import, by_restore, by_promotion])
@pytest.mark.parametrize(
    ("mode", "grant", "algorithm", "status"),
    [
        ("aws", "policy", "aws:kms", 403),
        ("aws", "address", "aws:kms", 403),
        ("aws", "acl", "aws:kms", 403),
        ("aws", "policy", "AES256", 200),
        ("minio", "policy", "aws:kms", 200),
    ],
)
def test_anonymous_clients_get_the_answer_of_the_source(
    stores, tmp_path, copy, mode, grant, algorithm, status
):
    bucket = f"{copy.__name__[3:]}-{mode}-{grant}-{status}"
    publish(stores[mode], bucket, grant, algorithm)
    assert anonymous_status(stores[mode], bucket) == status

    reported = copy(stores[mode], stores["target"], bucket, tmp_path)

    assert anonymous_status(stores["target"], bucket) == status
    assert ("aws:kms objects" in reported) == (status == 403)


@pytest.mark.parametrize(
    ("copy", "flag"), [(by_import, "--allow-more-open"), (by_restore, "--allow-denied-readers")]
)
def test_flag_keeps_the_grants_and_doctor_names_the_bucket(stores, tmp_path, copy, flag):
    bucket = flag.strip("-")
    target = stores["target"]
    publish(stores["aws"], bucket)

    copy(stores["aws"], target, bucket, tmp_path, flag)

    assert anonymous_status(target, bucket) == 200
    assert any(bucket in what for what in open_kms_findings(target))
    assert not open_kms_findings(stores["aws"])


def test_restore_into_an_existing_public_bucket_is_refused(stores, tmp_path):
    target = stores["target"].nodes[0]
    publish(stores["aws"], "existing")
    publish(stores["target"], "existing")
    s3_client(target).delete_object(Bucket="existing", Key="key")
    back_up(stores["aws"].nodes[0], tmp_path / "backup")

    done = sos(
        "restore", tmp_path / "backup", "--bucket=existing", "--into=existing", *admin_of(target)
    )

    assert "anonymous clients could read the aws:kms objects" in done.stderr
    assert s3_client(target).list_objects_v2(Bucket="existing")["KeyCount"] == 1


def test_doctor_names_a_bucket_whose_only_kms_object_is_an_older_version(stores):
    target = stores["target"]
    s3 = s3_client(target.nodes[0])
    publish(target, "versions")
    s3.put_bucket_versioning(Bucket="versions", VersioningConfiguration={"Status": "Enabled"})
    read = allow("s3:GetObjectVersion", "arn:aws:s3:::versions/*", Principal="*")
    s3.put_bucket_policy(Bucket="versions", Policy=policy(read))
    s3.delete_object(Bucket="versions", Key="key")

    url = f"http://127.0.0.1:{target.nodes[0].s3_port}/versions/key?versionId=null"
    assert http_status(url) == 200
    assert any("versions" in what for what in open_kms_findings(target))


@pytest.mark.parametrize(
    ("mode", "algorithm", "status"),
    [("aws", "aws:kms", 403), ("aws", "AES256", 200), ("minio", "aws:kms", 200)],
)
def test_decrypting_import_opens_nothing_in_aws_mode(stores, tmp_path, mode, algorithm, status):
    bucket = f"decrypt-{mode}-{status}"
    publish(stores[mode], bucket, algorithm=algorithm)
    with Cluster(tmp_path / "keyless", count=1) as target:
        target.start()

        reported = by_import(stores[mode], target, bucket, tmp_path, "--decrypt")

        assert anonymous_status(target, bucket) == status
        assert ("aws:kms objects" in reported) == (status == 403)


@pytest.mark.parametrize("grant", ["policy", "address"])
def test_grants_stay_withheld_for_an_object_that_the_source_has_deleted(stores, tmp_path, grant):
    source, target, bucket = stores["aws"], stores["target"], f"deleted-{grant}"
    publish(source, bucket, grant)
    by_import(source, target, bucket, tmp_path)
    s3_client(source.nodes[0]).delete_object(Bucket=bucket, Key="key")

    assert "aws:kms objects" in by_import(source, target, bucket, tmp_path)
    by_import(source, target, bucket, tmp_path, "--replace=public_access_block", "--replace=policy")

    assert anonymous_status(target, bucket) == 403


def test_public_copy_stays_public_after_the_source_deletes_an_object(stores, tmp_path):
    source, target = stores["aws"], stores["target"]
    publish(source, "stays-public", algorithm="AES256")
    by_import(source, target, "stays-public", tmp_path)
    s3_client(source.nodes[0]).delete_object(Bucket="stays-public", Key="a")

    assert "aws:kms objects" not in by_import(source, target, "stays-public", tmp_path)
    assert anonymous_status(target, "stays-public") == 200
