"""Fixtures and helpers for tests of the rights that `sos` reports to root and to users."""

import pytest

from tests.support.cluster.nodes import Cluster

GET = "s3:GetObject"


def who(sos, bucket):
    rows = sos(f"bucket show {bucket} --json")["access"]
    return {row["name"] or row["kind"]: row["may"] for row in rows}


def statement(action, *paths, effect="Allow", **more):
    resources = [f"arn:aws:s3:::{path}" for path in paths] or "*"
    return {"Effect": effect, "Action": action, "Resource": resources, **more}


@pytest.fixture
def as_user(sos, monkeypatch):
    def command(pair, line, **options):
        with monkeypatch.context() as patch:
            patch.delenv("SOS_ROOT_SECRET_KEY")
            patch.setenv("AWS_ACCESS_KEY_ID", pair["access_key"])
            patch.setenv("AWS_SECRET_ACCESS_KEY", pair["secret_key"])
            patch.setenv("AWS_SESSION_TOKEN", pair.get("token", ""))
            return sos(line, **options)

    return command


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """The public buckets of other modules would appear in everyone's rights."""
    with Cluster(tmp_path_factory.mktemp("rights"), count=1) as cluster:
        cluster.start()
        yield cluster.nodes[0]
