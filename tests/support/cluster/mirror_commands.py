"""Runs `sos mirror` between two sites, and reads its reports."""

import json
import re
import uuid

from sos.admin.client import request_json
from sos.base.errors import SosError
from sos.net.address import Address
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.operator import run_json


def rows(sites, *words, exit_code=0, **options):
    done = sites.mirror(*words, "--json", **options)
    assert done.exit_code == exit_code, (done.output, done.exception)
    return json.loads(done.stdout)


def failure(sites, *words, **options):
    done = sites.mirror(*words, **options)
    assert isinstance(done.exception, SystemExit | SosError), (done.output, done.exception)
    return f"{done.output}{done.exception}"


def put(sites, bucket, key, body=b"x", **options):
    sites.source_s3.put_object(Bucket=bucket, Key=key, Body=body, **options)


def follow(sites, bucket, **options):
    sites.add(bucket, **options)
    rows(sites, "wait", bucket)


def new_key(sites, *grants):
    pair = run_json(sites.source.nodes[0], "user", "create", uuid.uuid4().hex, *grants)
    return pair["access_key"], pair["secret_key"]


def prefix_key(node, prefix, directory):
    """Return a key that may mirror the buckets whose names start with ``prefix``."""
    allowed = {
        "Effect": "Allow",
        "Action": "sos:MirrorBucket",
        "Resource": f"arn:aws:s3:::{prefix}*",
    }
    (directory / "policy").write_text(json.dumps({"Version": "2012-10-17", "Statement": [allowed]}))
    pair = run_json(node, "user", "create", prefix, "--policy-file", f"{directory}/policy")
    return pair["access_key"], pair["secret_key"]


def differences(sites, *words, **options):
    """Return the messages by aspect and consequence."""
    (row,), found = rows(sites, *words, **options), {}
    for one in row["protection_differences"]:
        kind = one["aspect"], one["consequence"]
        found[kind] = found.get(kind, "") + one["message"]
    return found


def promote_without_source(sites, bucket, *flags):
    sites.link.cut()
    return without_age(differences(sites, "promote", bucket, "--yes", "--timeout", "1s", *flags))


def without_age(found):
    """Require the note that the source's rights could not be fetched, and return all else."""
    note = ("uncompared_rights", "other")
    rest, count = re.subn(r"The last known rights .*? may still work here\.", "", found.pop(note))
    assert count == 1
    return found | {note: rest} if rest else found


def switch_back(sites, bucket):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    root = ROOT_ACCESS_KEY, ROOT_SECRET_KEY
    rows(sites, "create", bucket, "--adopt", "--from", target.endpoint, node=source, key=root)
    rows(sites, "wait", bucket, node=source)
    return differences(sites, "promote", bucket, "--yes", node=source)


def info(cluster, bucket):
    return run_json(cluster.nodes[0], "bucket", "show", bucket)


def planned(sites, bucket):
    node = sites.target.nodes[0]
    admin, body = Address(host=node.host, port=node.admin_port), {"bucket": bucket}
    found = request_json(
        admin, "GET", "/mirrors/protection", body=body, root_secret_key=ROOT_SECRET_KEY
    )
    return found["mirrors"][0]
