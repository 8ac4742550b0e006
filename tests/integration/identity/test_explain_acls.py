"""`sos policy explain` knows that a bucket's ACL does not cover the objects of other accounts."""

from tests.support.cluster.identity import credentials
from tests.support.cluster.operator import error_code


def test_writable_acl_does_not_cover_the_owners_objects(sos, s3, connect, name):
    s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter")
    s3.put_object(Bucket=name, Key="owners")
    sos(f"account create {name}")
    [account] = (row for row in sos("account list --json") if row["name"] == name)
    s3.put_bucket_acl(Bucket=name, GrantWrite=f"id={account['canonical_id']}")
    pair = sos(f"user create guest --account {name} --policy read-write --json")
    guest = connect("s3", credentials(pair))
    guest.put_object(Bucket=name, Key="own")

    for action, call in (("PutObject", guest.put_object), ("DeleteObject", guest.delete_object)):
        question = f"policy explain --account {name} guest s3:{action} {name}"
        assert "another account's object" in sos(f"{question}/owners", code=1)
        assert error_code(call, Bucket=name, Key="owners") == "AccessDenied"
        assert sos(f"{question}/own").startswith("allowed")
        call(Bucket=name, Key="own")
