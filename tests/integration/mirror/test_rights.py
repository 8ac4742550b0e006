"""A failover names the keys that would come back, and revives no Deny that the source replaced."""

import re
import shlex

import pytest

from tests.support.cluster import mirror_rights
from tests.support.cluster.identity import allow, aws_client, create_user, policy
from tests.support.cluster.mirror_commands import (
    differences,
    follow,
    promote_without_source,
    put,
    rows,
    switch_back,
    without_age,
)
from tests.support.cluster.mirror_rights import (
    BUCKET,
    NOTE,
    OPEN,
    READ,
    SECRET,
    WRITE,
    User,
    account_arn,
    create_with,
    create_writer,
    deny_agent,
    deny_with_slash,
    import_key,
    named,
    sids,
)
from tests.support.cluster.operator import error_code, run, run_json, s3_client, succeed
from tests.support.s3.bucket_settings import put_policy, statement
from tests.support.s3.minio import outcome

sites = mirror_rights.sites


def test_every_check_names_what_was_revoked_and_its_commands_correct_it(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    for node in (source, target):
        for name in ("early", "left", "rotated", "narrowed", "same"):
            create_writer(node, name)
        import_key(node, "REVOKEDKEY", "key", "create")
    import_key(source, "LIMITEDKEY", "key", "create", *READ)
    import_key(target, "LIMITEDKEY", "key", "create")
    create_writer(target, "local")
    succeed(source, "user", "delete", "early", "--force", "--yes")
    mirroring = run_json(source, "user", "create", "mirror", "--policy", "SOSMirrorAccess")
    received = []
    sites.link.alter = lambda data: received.append(data) or data
    follow(sites, BUCKET, key=(mirroring["access_key"], mirroring["secret_key"]))
    succeed(source, "user", "disable", "left")
    succeed(source, "user", "key", "delete", "rotated", "KEYOFROTATED", "--yes")
    succeed(source, "user", "set-access", "narrowed", *READ)
    succeed(source, "key", "delete", "REVOKEDKEY", "--yes")
    keys = {"KEYOFEARLY", "KEYOFLEFT", "KEYOFROTATED", "KEYOFNARROWED", "REVOKEDKEY", "LIMITEDKEY"}

    found = differences(sites, "verify", BUCKET)
    assert named(found[OPEN]) == keys | {"early", "left", "narrowed"}
    assert named(found[NOTE]) == {"local", "KEYOFLOCAL"}
    assert "user narrowed can write, delete here" in found[OPEN]
    assert SECRET.encode() not in b"".join(received)
    rows(sites, "verify", BUCKET, "--strict", exit_code=1)

    sites.link.cut()
    doctor = run(target, "doctor", "--strict", "--json")
    assert doctor.exit_code == 1
    assert named(doctor.stdout) >= named(found[OPEN])
    dry_run = ("promote", BUCKET, "--dry-run", "--strict", "--timeout", "1s")
    assert without_age(differences(sites, *dry_run, exit_code=1)) == found
    assert promote_without_source(sites, BUCKET) == found

    for command in re.findall(r"Run `sos (.*?)`", found[OPEN]):
        succeed(target, *shlex.split(command), *["--yes"] * ("delete" in command))
    for key in keys:
        assert error_code(s3_client(target, key, SECRET).put_object, Bucket=BUCKET, Key="new")
    s3_client(target, "KEYOFSAME", SECRET).put_object(Bucket=BUCKET, Key="new")

    succeed(target, "user", "key", "delete", "same", "KEYOFSAME", "--yes")
    assert "KEYOFSAME" in named(switch_back(sites, BUCKET)[OPEN])


def test_holders_that_can_give_themselves_access_are_compared(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    for node in (source, target):
        account = account_arn(node)
        only_one = {"ArnEquals": {"iam:PolicyARN": f"{account}:policy/team"}}
        create_with(node, "left", allow("iam:*"))
        create_with(node, "narrowed", allow("iam:*"))
        create_with(node, "same", allow("iam:Attach*", f"{account}:user/*", Condition=only_one))
        create_with(node, "rotating", allow("iam:*AccessKey", f"{account}:user/${{aws:username}}"))
        create_with(node, "reading", allow(["iam:Get*", "iam:List*"]))
        import_key(
            node, "LIMITEDKEY", "user", "key", "create", "left", "--bucket", "other", *READ[2:]
        )
    follow(sites, BUCKET)
    assert differences(sites, "verify", BUCKET, "--strict") == {}

    for name in ("left", "rotating", "reading"):
        succeed(source, "user", "delete", name, "--force", "--yes")
    of_team = policy(allow("iam:*", f"{account_arn(source)}:user/team/*"))
    iam = aws_client(source, "iam")
    iam.put_user_policy(UserName="narrowed", PolicyName="own", PolicyDocument=of_team)
    found = differences(sites, "promote", BUCKET, "--yes", "--strict", exit_code=1)
    assert found.keys() == {OPEN}
    assert named(found[OPEN]) == {"left", "KEYOFLEFT", "narrowed", "KEYOFNARROWED"}
    assert "user left can grant rights here" in found[OPEN]

    def attach(name):
        key = {"AccessKeyId": f"KEYOF{name.upper()}", "SecretAccessKey": SECRET}
        arn = "arn:aws:iam::aws:policy/read-write"
        aws_client(target, "iam", key).attach_user_policy(UserName=name, PolicyArn=arn)

    attach("left")
    for command in re.findall(r"Run `sos (.*?)`", found[OPEN]):
        succeed(target, *shlex.split(command))
    assert error_code(attach, name="left")
    assert error_code(attach, name="narrowed") == "AccessDenied"


def test_users_of_this_site_alone_fail_strict_and_so_does_a_longer_life(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    create_writer(target, "local")
    follow(sites, BUCKET)
    for command in ("verify", "promote --dry-run"):
        found = differences(sites, *command.split(), BUCKET, "--strict", exit_code=1)
        assert found.keys() == {NOTE}
    doctor = run(target, "doctor", "--strict", "--json")
    assert (doctor.exit_code, named(doctor.stdout)) == (1, {"local", "KEYOFLOCAL"})
    create_writer(source, "local")
    assert differences(sites, "verify", BUCKET, "--strict") == {}
    sites.target.wait(lambda: run(target, "doctor", "--strict").exit_code == 0, "doctor passes")
    import_key(source, "EXPIRINGKEY", "key", "create", "--expires", "1d")
    import_key(target, "EXPIRINGKEY", "key", "create")
    assert "EXPIRINGKEY stays valid here" in differences(sites, "verify", BUCKET)[OPEN]


def test_rights_are_compared_by_effect_in_both_directions(sites):
    def read(keys="*", **more):
        return allow("s3:GetObject", f"arn:aws:s3:::{BUCKET}/{keys}", **more)

    def listing(prefix):
        condition = {"StringLike": {"s3:prefix": prefix}}
        return allow("s3:ListBucket", f"arn:aws:s3:::{BUCKET}", Condition=condition)

    referer = {"StringEquals": {"aws:Referer": SECRET}}
    narrow_and_wide = {
        "prefix": ([read("a/b/*")], [read("a/*")]),
        "listing": ([listing("a/b/*")], [listing("a/*")]),
        "suffix": ([read("a/*"), read("*.key", Effect="Deny")], [read("a/*")]),
        "condition": ([read(Condition=referer)], [read()]),
        "variable": ([read("${aws:username}/*")], [read()]),
        "action": ([read()], [read(), allow("s3:PutBucketPolicy")]),
    }
    users = {f"more-{name}": pair for name, pair in narrow_and_wide.items()}
    users |= {f"less-{name}": pair[::-1] for name, pair in narrow_and_wide.items()}
    users["reworded"] = [read(), allow("s3:*", "arn:aws:s3:::elsewhere/*")], [allow("s3:GetObject")]
    for side, cluster in enumerate((sites.source, sites.target)):
        iam = aws_client(cluster.nodes[0], "iam")
        for name, pair in users.items():
            iam.create_user(UserName=name)
            iam.put_user_policy(UserName=name, PolicyName="p", PolicyDocument=policy(*pair[side]))
    received = []
    sites.link.alter = lambda data: received.append(data) or data
    follow(sites, BUCKET)
    found = differences(sites, "verify", BUCKET)
    assert named(found[OPEN]) == {f"more-{name}" for name in narrow_and_wide}
    assert named(found["identities", "stricter"]) == {f"less-{name}" for name in narrow_and_wide}
    assert not any(text.encode() in b"".join(received) for text in (SECRET, "elsewhere"))


@pytest.mark.parametrize("is_edited_first", [False, True])
def test_a_shared_deny_follows_the_source_at_the_next_failover(sites, is_edited_first):
    (old, new), (far_old, far_new) = (
        [User(site, name, BUCKET) for name in ("old", "new")]
        for site in (sites.source, sites.target)
    )

    def only_for(user):
        others = {"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/*"}}
        others["ArnNotEquals"] = {"aws:PrincipalArn": user.arn}
        put_policy(sites.source_s3, BUCKET, statement("Deny", Sid="Only", Condition=others))

    only_for(old)
    follow(sites, BUCKET)
    rows(sites, "promote", BUCKET, "--yes", "--allow-namesakes")
    switch_back(sites, BUCKET)
    if is_edited_first:
        only_for(new)
    sites.add(BUCKET, "--adopt")
    rows(sites, "wait", BUCKET)
    only_for(new)
    (row,) = rows(sites, "promote", BUCKET, "--yes", "--allow-namesakes")
    assert "drop a Deny" in str(row["changes"])
    assert "policy" not in {item["aspect"] for item in row["protection_differences"]}
    assert sids(sites.target_s3) == ["Only"]
    assert (far_old.reads(BUCKET), far_new.reads(BUCKET)) == (False, True)


def test_only_shared_denies_end_on_the_way_back(sites):
    put_policy(sites.source_s3, BUCKET, deny_agent("Shared"))
    follow(sites, BUCKET)
    promote_without_source(sites, BUCKET)
    put_policy(sites.source_s3, BUCKET, deny_agent("Shared"), deny_agent("NeverSent"))
    put_policy(sites.target_s3, BUCKET, deny_agent("Edited"))
    switch_back(sites, BUCKET)
    assert sids(sites.source_s3) == ["Edited", "NeverSent"]


def test_a_deny_that_is_put_on_the_mirror_again_stays(sites):
    user, namesake = (User(site, "app", BUCKET) for site in (sites.source, sites.target))
    sites.target_s3.create_bucket(Bucket=BUCKET)
    put_policy(sites.source_s3, BUCKET, statement("Deny", user.arn))
    put_policy(sites.target_s3, BUCKET, statement("Deny", namesake.arn))
    sites.add(BUCKET, "--adopt")
    rows(sites, "wait", BUCKET)
    sites.source_s3.delete_bucket_policy(Bucket=BUCKET)
    rows(sites, "wait", BUCKET)
    assert namesake.reads(BUCKET)
    put_policy(sites.target_s3, BUCKET, statement("Deny", namesake.arn))
    rows(sites, "promote", BUCKET, "--yes")
    assert not namesake.reads(BUCKET)


def test_correction_of_a_narrowed_user_leaves_what_the_source_allows(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    for node in (source, target):
        s3_client(node).create_bucket(Bucket="other")
        succeed(node, "group", "create", "staff")
        succeed(node, "group", "add-access", "staff", *WRITE)
        for name in ("folder", "member"):
            create_writer(node, name)
            succeed(node, "user", "add-access", name, "--bucket", "other", "--access", "write")
        succeed(node, "group", "add-user", "staff", "member")
    succeed(source, "group", "remove-user", "staff", "member")
    for name in ("folder", "member"):
        succeed(source, "user", "set-access", name, *READ)
    succeed(source, "user", "add-access", "folder", *WRITE, "--prefix", "my files/")
    follow(sites, BUCKET)
    found = differences(sites, "verify", BUCKET)[OPEN]
    assert "disable" not in found
    for command in re.findall(r"Run `sos (.*?)`", found):
        succeed(target, *shlex.split(command))
    assert differences(sites, "promote", BUCKET, "--yes", "--strict") == {}
    for key in ("KEYOFFOLDER", "KEYOFMEMBER"):
        s3 = s3_client(target, key, SECRET)
        s3.get_object(Bucket=BUCKET, Key="key")
        s3.put_object(Bucket="other", Key="new")
        assert error_code(s3.put_object, Bucket=BUCKET, Key="new") == "AccessDenied"
    s3_client(target, "KEYOFFOLDER", SECRET).put_object(Bucket=BUCKET, Key="my files/new")


def test_deny_with_a_leading_slash_applies_as_at_the_source(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    private = {"Bucket": BUCKET, "Key": "private/a"}
    put(sites, BUCKET, "private/a")
    here = deny_with_slash(target, "app")
    follow(sites, BUCKET)
    assert here.get_object(**private)  # The source keeps leading slashes so far.

    succeed(source, "bucket", "drop-leading-slash", "enable", BUCKET)
    there = deny_with_slash(source, "app")
    rows(sites, "wait", BUCKET)
    for s3 in (there, here):
        assert error_code(s3.get_object, **private) == "AccessDenied"
        assert s3.get_object(Bucket=BUCKET, Key="key")
    assert differences(sites, "promote", BUCKET, "--yes", "--strict") == {}
    for key in ("private/b", "/private/b"):
        assert error_code(here.put_object, Bucket=BUCKET, Key=key) == "AccessDenied"


def test_end_of_a_mirror_that_lifts_a_deny_with_a_leading_slash_names_the_user(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    succeed(source, "bucket", "drop-leading-slash", "enable", BUCKET)
    for node in (source, target):
        deny_with_slash(node, "app")
    follow(sites, BUCKET)
    found = differences(sites, "delete", BUCKET, "--yes")
    assert named(found[OPEN]) == {"app", "KEYOFAPP"}
    assert "stops covering" in found["leading_slash", "more_open"]


def test_local_user_that_can_only_mirror_is_not_reported(sites):
    (target,) = sites.target.nodes
    create_with(target, "failback", allow("sos:MirrorBucket"))
    create_with(target, "wider", allow("sos:MirrorBucket"), allow("s3:GetBucketTagging"))
    follow(sites, BUCKET)
    assert named(differences(sites, "verify", BUCKET)[NOTE]) == {"wider", "KEYOFWIDER"}


def test_user_beyond_the_end_of_a_long_list_is_not_called_absent_at_the_source(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    iam = aws_client(source, "iam")
    long_rule = allow("s3:GetObjectTagging", f"arn:aws:s3:::{BUCKET}/{'x' * 1800}")
    for number in range(150):
        create_user(iam, f"padding-{number}", long_rule)
    for node in (source, target):
        create_writer(node, "writer")
    follow(sites, BUCKET)
    found = differences(sites, "verify", BUCKET, "--strict", exit_code=1)
    assert "writer" in named(found[NOTE])
    assert "too long" in found[NOTE]
    assert "disable" not in found[NOTE]


def test_corrections_leave_a_user_the_folders_that_both_sites_give(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    many = [f"f{number:02}/" for number in range(12)]
    folders = {  # At the source, and at the mirror.
        "everywhere": (["in/", "out/"], [""]),
        "fewer": (["in/", "out/"], ["in/"]),
        "deeper": (["in/", "out/"], ["in/2026/", "secret/"]),
        "many": (many, [""]),
        "equal": (["in/", "out/"], ["in/", "out/"]),
    }
    for name, sides in folders.items():
        for node, prefixes in zip((source, target), sides, strict=True):
            flags = [f"--prefix={prefix}" for prefix in prefixes if prefix]
            succeed(node, "user", "create", name, "--no-key", *WRITE, *flags)
            import_key(node, f"KEYOF{name.upper()}", "user", "key", "create", name)
    for node, pattern in ((source, "*.gz"), (target, "*")):
        create_with(node, "suffix", allow("s3:PutObject", f"arn:aws:s3:::{BUCKET}/{pattern}"))
    follow(sites, BUCKET)
    report = differences(sites, "promote", BUCKET, "--yes")[OPEN]
    assert set(re.findall(r"The user (\S+)", report)) == {"everywhere", "deeper", "many", "suffix"}
    assert report.count("That also takes away") == 1
    assert "suffix own`. That also takes away its right to write" in report
    for command in re.findall(r"Run `sos (.*?)`", report):
        succeed(target, *shlex.split(command), *["--yes"] * ("delete" in command))

    def writable(node, name):
        s3 = s3_client(node, f"KEYOF{name.upper()}", SECRET)
        places = ["", "in/", "in/2026/", "out/", "secret/", *many]
        return {at for at in places if outcome(s3.put_object, Bucket=BUCKET, Key=f"{at}a") == "ok"}

    for name in ("everywhere", "many", "equal"):
        assert writable(target, name) == writable(source, name)
    assert writable(target, "fewer") == {"in/", "in/2026/"}
    assert writable(target, "deeper") == {"in/2026/"}


def test_right_to_list_uploads_is_compared_by_folder(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes
    for node, other in ((source, "out/*"), (target, "secret/*")):
        for name, folders in (("wider", ["in/*", other]), ("equal", ["in/*"])):
            condition = {"StringLike": {"s3:prefix": folders}}
            action = "s3:ListBucketMultipartUploads"
            create_with(node, name, allow(action, f"arn:aws:s3:::{BUCKET}", Condition=condition))
    follow(sites, BUCKET)
    assert named(differences(sites, "verify", BUCKET)[OPEN]) == {"wider", "KEYOFWIDER"}


def test_kms_deny_that_differs_between_the_sites_fails_strict(sites):
    (source,), (target,) = sites.source.nodes, sites.target.nodes

    def deny(node, action):
        account = {"StringEquals": {"kms:CallerAccount": account_arn(node).rpartition(":")[2]}}
        document = policy(allow(action, "*", Effect="Deny", Condition=account))
        iam = aws_client(node, "iam")
        iam.put_user_policy(UserName="app", PolicyName="kms", PolicyDocument=document)

    def found():
        return differences(sites, "promote", BUCKET, "--dry-run")

    for node in (source, target):
        create_writer(node, "app")
    deny(source, "kms:Decrypt")
    follow(sites, BUCKET)

    assert "aws:kms objects differ" in found()[NOTE]
    assert run(target, "mirror", "verify", BUCKET, "--strict").exit_code == 1
    deny(target, "kms:GenerateDataKey")
    assert "user app, key KEYOFAPP" in found()[NOTE]
    deny(target, "kms:Decrypt")
    assert found() == {}
