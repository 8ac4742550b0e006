"""A failover reports the callers whom only the bucket's ACL or policy admits."""

from tests.support.cluster.mirror_commands import differences, rows
from tests.support.cluster.mirrors import two_sites
from tests.support.cluster.operator import run_json, s3_client
from tests.support.s3.bucket_settings import put_policy, statement

NOTE = ("uncompared_rights", "other")


def test_accounts_of_the_acl_are_named_as_not_compared(tmp_path):
    with two_sites(tmp_path) as sites:
        [source] = sites.source.nodes
        for node in (source, *sites.target.nodes):
            run_json(node, "account", "create", "team")
            run_json(node, "bucket", "create", "data", "--account", "team")
        pair = run_json(source, "key", "create", "--account", "team")
        key = pair["access_key"], pair["secret_key"]
        s3 = s3_client(source, *key)
        s3.delete_public_access_block(Bucket="data")
        s3.delete_bucket_ownership_controls(Bucket="data")
        s3.put_object(Bucket="data", Key="key")
        sites.add("data", "--adopt", key=key)
        rows(sites, "wait", "data")
        root_id = sites.source_s3.list_buckets()["Owner"]["ID"]

        def note_for(**acl):
            s3.put_bucket_acl(Bucket="data", **acl)
            dry_run = ("promote", "data", "--dry-run", "--allow-namesakes")
            return differences(sites, *dry_run).get(NOTE, "")

        assert "not compared: root." in note_for(GrantRead=f"id={root_id}")
        assert "not compared: every account" in note_for(ACL="authenticated-read")
        assert "not compared" not in note_for(ACL="private")


def test_accounts_that_a_policy_admits_without_their_name_are_named_as_not_compared(tmp_path):
    with two_sites(tmp_path) as sites:
        [target] = sites.target.nodes
        for name in ("team", "keyless"):
            run_json(target, "account", "create", name)
        run_json(target, "key", "create", "--account", "team")
        sites.source_s3.create_bucket(Bucket="data")
        sites.source_s3.delete_public_access_block(Bucket="data")
        sites.add("data")

        def note_for(*statements):
            put_policy(sites.source_s3, "data", *statements)
            rows(sites, "wait", "data")
            done = sites.mirror("promote", "data", "--dry-run", "--strict", "--allow-namesakes")
            assert done.exit_code == (1 if done.stderr.count("uncompared_rights") else 0)
            return done.stderr.partition("uncompared_rights")[2]

        unsigned = {"StringEquals": {"aws:PrincipalType": "Anonymous"}}
        signed = {"StringNotEquals": {"aws:PrincipalType": "Anonymous"}}
        assert "not compared: team." in note_for(statement("Allow", Condition=signed))
        assert "not compared: team." in note_for(
            statement("Allow"), statement("Deny", Condition=unsigned)
        )
        assert note_for(statement("Allow")) == ""  # A key adds nothing to a public grant.
        run_json(sites.source.nodes[0], "account", "create", "team")
        accounts = run_json(sites.source.nodes[0], "account", "list")
        [team] = (account["number"] for account in accounts if account["name"] == "team")
        assert "not compared: team." in note_for(statement("Allow", team))
        assert note_for(statement("Deny", team)) == ""  # A Deny gives no access to compare.


def test_user_whom_only_the_acl_admits_is_named_after_a_revocation(tmp_path):
    with two_sites(tmp_path) as sites:
        [source] = sites.source.nodes
        for node in (source, *sites.target.nodes):
            run_json(node, "user", "create", "guest", "--no-key")
        sites.source_s3.create_bucket(Bucket="data", ObjectOwnership="ObjectWriter")
        sites.source_s3.delete_public_access_block(Bucket="data")
        sites.source_s3.put_bucket_acl(Bucket="data", ACL="authenticated-read")
        sites.add("data")
        rows(sites, "wait", "data")
        dry_run = ("promote", "data", "--dry-run", "--strict", "--allow-namesakes")
        assert differences(sites, *dry_run, exit_code=1).keys() == {NOTE}
        run_json(source, "user", "disable", "guest")
        found = differences(sites, *dry_run, exit_code=1)
        assert "The user guest can list here" in found["identities", "more_open"]
