"""Changes of rights, which an operator makes at the present site between two moves."""

from tests.support.cluster.backups import admin
from tests.support.cluster.identity import allow, policy
from tests.support.moves.callers import boto_client, key_of
from tests.support.moves.sites import run_command


def key_narrowing(store):
    store.site.run("key", "limit", key_of("limited").access_key, "--access", "read")


def key_revocation(store):
    run_command("key", "delete", key_of("limited").access_key, "--yes", *admin(store.site.node))


def user_narrowing(store):
    denial = allow("s3:PutObject", f"arn:aws:s3:::{store.names['personal']}/*", Effect="Deny")
    iam = boto_client(store.site, "iam")
    iam.put_user_policy(UserName="allowed", PolicyName="narrowed", PolicyDocument=policy(denial))


def deny_edit(store):
    bucket = store.names["shared"]
    denial = allow("s3:PutObject", f"arn:aws:s3:::{bucket}/edited/*", Effect="Deny", Principal="*")
    boto_client(store.site).put_bucket_policy(Bucket=bucket, Policy=policy(denial))


CHANGES = {
    change.__name__: change for change in (key_narrowing, key_revocation, user_narrowing, deny_edit)
}
