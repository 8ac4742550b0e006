"""Publishes a bucket with an aws:kms object, and copies it to another store in each way."""

import json

from tests.support.cluster.identity import allow, policy
from tests.support.cluster.mirror_commands import follow, promote_without_source
from tests.support.cluster.mirrors import Sites
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.operator import http_status, s3_client
from tests.support.cluster.restores import admin_of, back_up, sos, sos_json
from tests.support.faults.site_link import SiteLink
from tests.support.s3.imports import import_report, problems

KEYS = {"AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY}
NARROWED = {"Condition": {"IpAddress": {"aws:SourceIp": "127.0.0.0/24"}}}


def publish(store, bucket, grant="policy", algorithm="aws:kms"):
    s3 = s3_client(store.nodes[0])
    s3.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="a", Body=b"clear")
    acl = {"ACL": "public-read"} if grant == "acl" else {}
    s3.put_object(Bucket=bucket, Key="key", Body=b"text", ServerSideEncryption=algorithm, **acl)
    if grant != "acl":
        more = NARROWED if grant == "address" else {}
        read = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*", **more)
        s3.put_bucket_policy(Bucket=bucket, Policy=policy(read))


def anonymous_status(store, bucket):
    return http_status(f"http://127.0.0.1:{store.nodes[0].s3_port}/{bucket}/key")


def messages(report):
    return " ".join(row["message"] for row in report["protection_differences"])


def by_import(source, target, bucket, _directory, *flags):
    url = f"http://127.0.0.1:{source.nodes[0].s3_port}"
    for _ in range(2):  # A repeated run comes to the same decision.
        report = import_report(target.nodes[0], url, KEYS, bucket, *flags)
        assert not problems(report)
    return messages(report)


def by_restore(source, target, bucket, directory, *flags):
    back_up(source.nodes[0], directory / "backup")
    words = ("restore", directory / "backup", f"--bucket={bucket}", f"--into={bucket}", *flags)
    return messages(sos_json(*words, *admin_of(target.nodes[0])))


def by_promotion(source, target, bucket, _directory):
    with SiteLink([source.nodes[0].s3_port]) as link:
        sites = Sites(source, target, link)
        follow(sites, bucket)
        return " ".join(promote_without_source(sites, bucket).values())


def kms_findings(store, code):
    """Other findings, such as those just after a restart, decide doctor's exit code."""
    findings = json.loads(sos("doctor", "--json", *admin_of(store.nodes[0])).stdout)
    return [row["what"] for row in findings if row["code"] == code]


def open_kms_findings(store):
    return kms_findings(store, "kms-objects-are-public")
