"""A failover with a folder's grant from before feature level 21, which lacks the history."""

import re
import shlex

import pytest

from sos.iam.bucket_grants import POLICY_NAME, write_grants
from sos.shared.iam_results import BucketGrant
from tests.support.cluster.identity import aws_client
from tests.support.cluster.mirror_commands import differences, follow
from tests.support.cluster.mirror_rights import BUCKET, DRY_RUN, OPEN
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.operator import run_json

WRITE = "user", "add-access", "app", "--bucket", BUCKET, "--access", "write"


@pytest.fixture
def sites(tmp_path):
    """The user app has such a grant at the source, and no grant at the mirror."""
    with two_sites(tmp_path) as sites:
        sites.source_s3.create_bucket(Bucket=BUCKET)
        for cluster in (sites.source, sites.target):
            aws_client(cluster.nodes[0], "iam").create_user(UserName="app")
        grants = [BucketGrant(BUCKET, "in/", "write")]
        aws_client(sites.source.nodes[0], "iam").put_user_policy(
            UserName="app",
            PolicyName=POLICY_NAME,
            PolicyDocument=write_grants(grants, without_history=grants),
        )
        follow(sites, BUCKET)
        yield sites


def test_grant_that_has_its_history_at_one_site_only_is_reported(sites):
    run_json(sites.target.nodes[0], *WRITE, "--prefix", "in/")
    found = differences(sites, *DRY_RUN, exit_code=1)
    assert "user app can read the history of a prefix here" in found[OPEN]
    assert "`sos user add-access` at the source" in found[OPEN]

    run_json(sites.source.nodes[0], *WRITE, "--prefix", "in/")
    assert differences(sites, *DRY_RUN) == {}


def test_suggested_grant_adds_no_history_that_the_source_lacks(sites):
    node = sites.target.nodes[0]
    run_json(node, *WRITE)

    advice = differences(sites, *DRY_RUN, exit_code=1)[OPEN]
    for command in re.findall(r"Run `sos (.*?)`", advice):
        run_json(node, *shlex.split(command))

    shown = run_json(node, "user", "show", "app")
    assert [grant["Prefix"] for grant in shown["Grants"]] == ["in/"]
    assert "sos:ReadSnapshot" not in str(shown)
    assert OPEN not in differences(sites, *DRY_RUN, exit_code=1)
