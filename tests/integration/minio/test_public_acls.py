"""`sos minio server` accepts public ACLs and ignores them, as the real MinIO does."""

from copy import replace

import pytest

from tests.support.s3.conversion import Server, mc, sos, stopped_volume
from tests.support.s3.minio import outcome, request

pytestmark = pytest.mark.timeout(600)

ACLS = ("public-read", "public-read-write", "authenticated-read")
CLOSED = dict.fromkeys(("anonymous", "outsider"), frozenset())


def upload_with_acls(store, bucket):
    s3 = store.client()
    for acl in ACLS:
        s3.put_object(Bucket=bucket, Key=acl, Body=b"private", ACL=acl)
    upload = {"Bucket": bucket, "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ACL="public-read")["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"a")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})


def readable(store, bucket):
    """Return the keys that callers without a grant can read. "" stands for the listing."""
    outsider = replace(store, access_key="outsider", secret_key="outsider-secret").client()
    keys = (*ACLS, "parts")
    return {
        "anonymous": {
            key
            for key in ("", *keys)
            if request(store.port, "GET", f"/{bucket}/{key}").status == 200
        },
        "outsider": {
            key for key in keys if outcome(outsider.get_object, Bucket=bucket, Key=key) == "ok"
        },
    }


def test_public_acls_open_nothing_in_converted_and_new_buckets(tmp_path):
    def fill(store):
        script = """
            mc admin user add store outsider outsider-secret
            mc mb store/converted store/with-policy
            mc anonymous set download store/with-policy/site/
        """
        mc(store, tmp_path, script)
        store.client().create_bucket(Bucket="converted-with-acl", ACL="public-read")
        for bucket in buckets:
            upload_with_acls(store, bucket)
            assert readable(store, bucket) == CLOSED

    buckets = ["converted", "converted-with-acl", "with-policy"]
    (drive,) = stopped_volume(tmp_path, fill).drives
    server = Server(tmp_path, [drive])
    store = server.store
    with server.serving(MINIO_DEFAULT_BUCKETS="declared") as s3:
        s3.create_bucket(Bucket="by-s3", ACL="public-read")
        (drive / "by-folder").mkdir()
        assert sos("bucket", "create", "by-command", "--data", drive).returncode == 0
        keys = {"AWS_ACCESS_KEY_ID": store.access_key, "AWS_SECRET_ACCESS_KEY": store.secret_key}
        done = sos("bucket", "fork", "declared", "fork", AWS_ENDPOINT_URL=store.endpoint, **keys)
        assert done.returncode == 0, done
        for bucket in (*buckets, "declared", "by-s3", "by-folder", "by-command", "fork"):
            upload_with_acls(store, bucket)
            s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
            assert readable(store, bucket) == CLOSED, bucket

        mc(store, tmp_path, "mc anonymous set download store/converted/parts")
        assert readable(store, "converted")["anonymous"] == {"parts"}
        s3.delete_public_access_block(Bucket="by-s3")
        assert readable(store, "by-s3")["anonymous"] == {"", *ACLS[:2], "parts"}

    with server.serving(SOS_S3_NEW_BUCKET_ACL="open") as s3:
        s3.create_bucket(Bucket="open")
        upload_with_acls(store, "open")
        assert readable(store, "open")["anonymous"] == {*ACLS[:2], "parts"}
        assert readable(store, "by-command") == CLOSED
