"""A failover between sites of which one has a stored grant in a folder, without its history."""

import re
import shlex

from sos.iam.bucket_grants import POLICY_NAME, grants_for, write_grants
from tests.support.cluster import mirror_rights
from tests.support.cluster.identity import aws_client
from tests.support.cluster.mirror_commands import differences, follow
from tests.support.cluster.mirror_rights import BUCKET, DRY_RUN, OPEN
from tests.support.cluster.operator import run_json

sites = mirror_rights.sites


def add_access(node, *prefix):
    run_json(node, "user", "add-access", "app", "--bucket", BUCKET, *prefix, "--access", "write")


def create_users(sites, *prefixes):
    """Only the source's user gets grants, in the form that stores before level 21 wrote."""
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    for node in (source, target):
        aws_client(node, "iam").create_user(UserName="app")
    grants = grants_for("write", (BUCKET,), prefixes)
    document = write_grants(grants, without_history=grants)
    aws_client(source, "iam").put_user_policy(
        UserName="app", PolicyName=POLICY_NAME, PolicyDocument=document
    )
    return source, target


def test_failover_reports_a_grant_that_has_its_history_at_one_site_only(sites):
    source, target = create_users(sites, "a/", "b/")
    for prefix in ("a/", "b/"):
        add_access(target, "--prefix", prefix)
    follow(sites, BUCKET)

    for prefix in ("a/", "b/"):
        found = differences(sites, *DRY_RUN, exit_code=1)
        assert "user app can read the history of a prefix here" in found[OPEN]
        assert "`sos user add-access` at the source" in found[OPEN]
        add_access(source, "--prefix", prefix)
    assert differences(sites, *DRY_RUN) == {}


def test_suggested_grant_adds_no_history_that_the_source_lacks(sites):
    _, target = create_users(sites, "in/")
    add_access(target)
    follow(sites, BUCKET)

    advice = differences(sites, *DRY_RUN, exit_code=1)[OPEN]
    for command in re.findall(r"Run `sos (.*?)`", advice):
        run_json(target, *shlex.split(command))

    shown = run_json(target, "user", "show", "app")
    assert [grant["Prefix"] for grant in shown["Grants"]] == ["in/"]
    assert "sos:ReadSnapshot" not in str(shown)
    assert OPEN not in differences(sites, *DRY_RUN, exit_code=1)
