"""Real clients move and copy a large object on the server, and the node stores no new file."""

import os
import subprocess

import pytest

from sos.base.limits import MIB
from tests.support.cluster.nodes import REPOSITORY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.objects import blobs_on_disk, content
from tests.support.cluster.operator import s3_client

BODY = content("large", 80 * MIB)  # From 64 MiB on, mc copies in parts.
GROUPS = {"aws": "small", "rclone": "conda", "mc": "conda"}
UPLOADS = {
    "aws": "aws s3 cp file s3://{bucket}/old",
    "rclone": "rclone copyto --s3-upload-cutoff 5M file sos:{bucket}/old",
    "mc": "mc cp file sos/{bucket}/old",
}
COPIES = {
    "aws-mv": "aws s3 mv s3://{bucket}/old s3://{bucket}/new",
    "aws-cp": "aws s3 cp s3://{bucket}/old s3://{bucket}/new",
    "rclone": "rclone moveto sos:{bucket}/old sos:{bucket}/new",
    "mc": "mc mv sos/{bucket}/old sos/{bucket}/new",
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("moves"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]


def run_client(node, directory, line):
    name, *words = line.split()
    program = REPOSITORY / ".clients" / GROUPS[name] / "bin" / name
    if not program.exists():
        pytest.skip(f"{name} is not installed: run python3 scripts/clients.py --install")
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(directory),
        "AWS_ENDPOINT_URL": node.endpoint,
        "AWS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "MC_HOST_sos": node.endpoint.replace("//", f"//{ROOT_ACCESS_KEY}:{ROOT_SECRET_KEY}@"),
        "RCLONE_CONFIG_SOS_TYPE": "s3",
        "RCLONE_CONFIG_SOS_PROVIDER": "Other",
        "RCLONE_CONFIG_SOS_ENDPOINT": node.endpoint,
        "RCLONE_CONFIG_SOS_ACCESS_KEY_ID": ROOT_ACCESS_KEY,
        "RCLONE_CONFIG_SOS_SECRET_ACCESS_KEY": ROOT_SECRET_KEY,
    }
    done = subprocess.run(
        [program, *words], cwd=directory, env=environment, capture_output=True, timeout=120
    )
    assert done.returncode == 0, (line, done.stderr)


@pytest.mark.parametrize(
    ("uploader", "copier"),
    [
        ("aws", "aws-mv"),
        ("rclone", "aws-mv"),
        ("mc", "aws-cp"),
        ("aws", "rclone"),
        ("mc", "mc"),
    ],
)
def test_server_side_copy_stores_no_file(node, tmp_path, uploader, copier):
    s3, bucket = s3_client(node), f"{uploader}-then-{copier}"
    s3.create_bucket(Bucket=bucket)
    (tmp_path / "file").write_bytes(BODY)
    run_client(node, tmp_path, UPLOADS[uploader].format(bucket=bucket))
    assert "-" in s3.head_object(Bucket=bucket, Key="old")["ETag"]
    before = blobs_on_disk(node)

    run_client(node, tmp_path, COPIES[copier].format(bucket=bucket))

    assert blobs_on_disk(node) <= before
    is_equal = s3.get_object(Bucket=bucket, Key="new")["Body"].read() == BODY
    assert is_equal
