"""`sos minio server`, MinIO's admin API on its S3 port, and the conversion of a volume."""

import json
import os
from contextlib import contextmanager
from copy import replace

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from sos.base.crypto.minio_payload import decrypt, encrypt
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.release.interface.admin_port import exchange
from tests.support.release.interface.declarations import MINIO_PREFIX
from tests.support.release.interface.observer import Operator, json_lines
from tests.support.release.interface.scenarios.identities import EXPIRATION, POLICY
from tests.support.s3.conversion import server_variables

PLAIN, ENCRYPTED = "plain", "encrypted"
SERVICE_ACCOUNT = {"targetUser": "alice", "accessKey": "service", "expiration": EXPIRATION}
ATTACHMENT = {"policies": ["reader"], "user": "alice"}
# The call, the form of both bodies, and the request's body.
CALLS = (
    ("GET info", PLAIN, None),
    ("GET datausageinfo", PLAIN, None),
    ("PUT set-bucket-quota?bucket=pinned", PLAIN, {"size": 1 << 30, "quotatype": "hard"}),
    ("GET get-bucket-quota?bucket=pinned", PLAIN, None),
    ("PUT add-canned-policy?name=reader", PLAIN, json.loads(POLICY)),
    ("GET list-canned-policies", PLAIN, None),
    ("GET info-canned-policy?name=reader", PLAIN, None),
    ("GET info-canned-policy?name=reader&v=2", PLAIN, None),
    ("PUT add-user?accessKey=alice", ENCRYPTED, {"secretKey": "a-secret-0123456789"}),
    ("PUT update-group-members", PLAIN, {"group": "team", "members": ["alice"]}),
    ("POST idp/builtin/policy/attach", ENCRYPTED, ATTACHMENT),
    ("PUT set-user-or-group-policy?userOrGroup=team&isGroup=true&policyName=reader", PLAIN, None),
    ("GET idp/builtin/policy-entities?user=alice&group=team&policy=reader", ENCRYPTED, None),
    ("GET user-info?accessKey=alice", PLAIN, None),
    ("GET list-users", ENCRYPTED, None),
    ("GET groups", PLAIN, None),
    ("GET group?group=team", PLAIN, None),
    ("PUT add-service-account", ENCRYPTED, SERVICE_ACCOUNT),
    ("POST update-service-account?accessKey=service", ENCRYPTED, {"newName": "renamed"}),
    ("GET info-service-account?accessKey=service", ENCRYPTED, None),
    ("GET info-access-key?accessKey=service", ENCRYPTED, None),
    ("GET list-service-accounts?user=alice", ENCRYPTED, None),
    ("GET list-access-keys-bulk?users=alice", ENCRYPTED, None),
    ("DELETE delete-service-account?accessKey=service", PLAIN, None),
    ("POST idp/builtin/policy/detach", ENCRYPTED, ATTACHMENT),
    ("PUT set-user-or-group-policy?userOrGroup=team&isGroup=true", PLAIN, None),
    ("PUT set-user-status?accessKey=alice&status=disabled", PLAIN, None),
    ("PUT set-group-status?group=team&status=disabled", PLAIN, None),
    ("DELETE remove-user?accessKey=alice", PLAIN, None),
    ("DELETE remove-canned-policy?name=reader", PLAIN, None),
)


def run(observer):
    with Cluster(observer.directory, count=1) as cluster:  # It only supplies the addresses.
        admin = Operator(observer, cluster, cluster.nodes[0])
        _admin_api(admin)
        _conversion(admin)


@contextmanager
def _serving(admin, drive):
    """Run the server during the block, and yield the file with its log."""
    node = admin.node
    with admin.observer.running(
        "minio server --json",
        drive,
        f"--address={node.host}:{node.s3_port}",
        f"--console-address={node.host}:{node.admin_port}",
        MINIO_ROOT_USER=ROOT_ACCESS_KEY,
        MINIO_ROOT_PASSWORD=ROOT_SECRET_KEY,
        SOS_LISTEN=f"{node.host}:{node.node_port}",
        SOS_GATEWAYS="1",
    ) as log:
        admin.wait(node.is_ready, "the node is ready")
        yield log


def _admin_api(admin):
    observer, node = admin.observer, admin.node
    with _serving(admin, node.data) as log:
        admin.s3.create_bucket(Bucket="pinned")
        for call, form, body in CALLS:
            _call(admin, call, form, body)
        unknown = _send(node, "GET", f"{MINIO_PREFIX}user-info?accessKey=unknown", b"")
        observer.record_reply(f"GET {MINIO_PREFIX}user-info", "unknown user", unknown)
    records = json_lines(log.read_text())
    formed = next(record for record in records if record["event"] == "formation.formed")
    observer.record("sos minio server --json", formed)


def _conversion(admin):
    """Convert a volume in FS mode, which can be written without MinIO."""
    observer = admin.observer
    drive = observer.directory / "volume"
    for name in (".minio.sys/format.json", "texts/carried.txt", "foreign.txt"):
        (drive / name).parent.mkdir(parents=True, exist_ok=True)
        (drive / name).write_text('{"version": "1", "format": "fs"}')
        os.utime(drive / name, (1e9, 1e9))
    observer.json("minio plan", drive, **server_variables())
    observer.run("minio cleanup", drive, "--yes", case="not converted", code=2)
    with _serving(admin, drive):
        observer.run("minio cleanup", drive, "--dry-run", case="a dry run")
        observer.run("minio cleanup", drive, "--yes")


def _call(admin, call, form, document):
    method, target = call.split()
    body = b"" if document is None else json.dumps(document).encode()
    if body and form == ENCRYPTED:
        body = encrypt(body, ROOT_SECRET_KEY)
    reply = _send(admin.node, method, MINIO_PREFIX + target, body)
    assert reply.status in (200, 204), (call, reply)
    if reply.body and form == ENCRYPTED:
        reply = replace(reply, body=decrypt(reply.body, ROOT_SECRET_KEY))
    admin.observer.record_reply(f"{method} {MINIO_PREFIX}{target.partition('?')[0]}", form, reply)


def _send(node, method, target, body):
    """Sign without a region, as `mc admin` does."""
    request = AWSRequest(method, node.endpoint + target, data=body)
    S3SigV4Auth(Credentials(ROOT_ACCESS_KEY, ROOT_SECRET_KEY), "s3", "").add_auth(request)
    return exchange(node.host, node.s3_port, method, target, body, dict(request.headers))
