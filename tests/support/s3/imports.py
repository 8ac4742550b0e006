"""Runs `sos import`, and reads what a client can see of a bucket."""

import json
import os

from click.testing import CliRunner

from sos.cli.commands import sos
from tests.support.cluster.fork_server import FORK_SERVERS
from tests.support.cluster.nodes import ROOT_SECRET_KEY


def run_import(node, url, keys, *words):
    kept = {name: text for name, text in os.environ.items() if not name.startswith("AWS_")}
    kept |= {"AWS_CONFIG_FILE": os.devnull, "AWS_SHARED_CREDENTIALS_FILE": os.devnull}
    done = FORK_SERVERS.run(
        *("import", "--from", url, *words, "--admin", f"127.0.0.1:{node.admin_port}"),
        variables={**kept, **keys, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY},
    )
    assert "Traceback" not in done.stderr, done.stderr
    return done


def isolated_variables(keys):
    """Return the variables for a ``CliRunner``, with no AWS variable but ``keys``."""
    unset = {name: None for name in os.environ if name.startswith("AWS_")}
    return unset | {**keys, "SOS_ROOT_SECRET_KEY": ROOT_SECRET_KEY}


def import_report(node, url, keys, bucket, *words):
    """Import one bucket and return the report. The exit code must agree with the report."""
    variables = isolated_variables(keys)
    command = ["import", "--from", url, "--bucket", bucket, "--json", *words]
    command += ["--admin", f"127.0.0.1:{node.admin_port}"]
    done = CliRunner().invoke(sos, command, env=variables, catch_exceptions=False)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert done.exit_code == (1 if report["problems"] else 0), done.stderr
    return report


def problems(report):
    return sorted((problem["kind"], problem["key"] or "") for problem in report["problems"])


def versioned_bucket(s3, name):
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})


def put_in_parts(s3, bucket, key, parts, algorithm):
    target = {"Bucket": bucket, "Key": key}
    upload = s3.create_multipart_upload(**target, ChecksumAlgorithm=algorithm)
    target["UploadId"] = upload["UploadId"]
    done = []
    for number, body in enumerate(parts, 1):
        reply = s3.upload_part(**target, PartNumber=number, Body=body, ChecksumAlgorithm=algorithm)
        names = reply.keys() & {"ETag", f"Checksum{algorithm}"}
        done.append({"PartNumber": number, **{name: reply[name] for name in names}})
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": done})


_FIELDS = (
    *("ETag", "LastModified", "Metadata", "ContentType", "ContentEncoding", "CacheControl"),
    *("ContentDisposition", "ObjectLockMode", "ObjectLockRetainUntilDate"),
    "ObjectLockLegalHoldStatus",
)


def histories(s3, bucket):
    """Return each key's versions and delete markers, both newest first, without their ids."""
    found = {}
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
        for entry in page.get("Versions", []):
            target = {"Bucket": bucket, "Key": entry["Key"], "VersionId": entry["VersionId"]}
            reply = s3.get_object(**target)
            tags = s3.get_object_tagging(**target)["TagSet"]
            found.setdefault(entry["Key"], []).append(
                {
                    **{name: reply.get(name) for name in _FIELDS},
                    "Body": reply["Body"].read(),
                    "Tags": {tag["Key"]: tag["Value"] for tag in tags},
                    "IsLatest": entry["IsLatest"],
                    "IsNull": entry["VersionId"] == "null",
                }
            )
        for entry in page.get("DeleteMarkers", []):
            marker = (entry["IsLatest"], entry["LastModified"].replace(microsecond=0))
            found.setdefault((entry["Key"], "markers"), []).append(marker)
    return found
