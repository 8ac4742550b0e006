"""What a bucket policy allows and denies after it has moved to another cluster, and back."""

import json
from contextlib import closing
from copy import replace

import pytest

from sos.base.packing import pack, unpack
from sos.catalog.schema.buckets.protection import BucketProtection
from sos.catalog.schema.commands import CreateAccount, PutBucketSetting
from sos.catalog.schema.model import (
    NOBODY,
    BucketSetting,
    account_named,
    account_number,
)
from sos.catalog.schema.results import Done
from sos.catalog.schema.security.identities import IdentityKind
from sos.catalog.schema.security.signers import operator_id
from sos.catalog.store.catalog_store import CatalogStore
from sos.s3.access.policy.binding import bind_principals, shown_policy
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.policy.text import normalize_policy
from sos.s3.access.principals.principal import principal_of
from sos.s3.errors import MalformedPolicy
from sos.s3.protection.carrying import carry
from sos.s3.protection.comparison import compare, has_same_statements
from sos.s3.protection.description import describe
from sos.s3.protection.merging import with_denies
from sos.tools.movers.importer.configuration.policy import readable_policy
from tests.support.catalog.identities import Policies
from tests.support.samples.catalog import Log, create_bucket, formation, run
from tests.support.samples.identities import identity
from tests.support.samples.policies import S3, allow, deny, document

POLICY = BucketSetting.POLICY
READ = ("s3:GetObject", f"{S3}bucket/*")
HOME = S3 + "bucket/${aws:username}/*"
STRICTER, MORE_OPEN = [("policy", "stricter")], [("policy", "more_open")]


class Site(Policies):
    """A catalog with its own account numbers and unique ids."""

    def __init__(self, path, letter, owner=""):
        self.letter = letter
        secret = letter.encode() * 32
        self.formation = replace(formation(), owner_id=letter * 64, token_secret=secret)
        self.store, self.log = CatalogStore.create(path / letter, self.formation), Log()
        self.owner = owner and self.account(owner)
        self.do(replace(create_bucket(), access_key=operator_id(self.owner)))

    def do(self, command):
        return run(self.store, self.log, command)[0]

    def account(self, name):
        account = account_named(self.formation, name)
        self.do(CreateAccount(account=account, name=name, created_ms=1))
        return account

    def user(self, name, kind=IdentityKind.USER, reads=True, **fields):
        unique_id = f"AIDA{self.letter}{name}".upper().ljust(21, "X")
        attached = ("read-only",) * reads
        record = identity(name, kind, unique_id=unique_id, attached_policies=attached, **fields)
        self.change(record)
        return record

    def naming(self, form, record, negated=False):
        """The fields of a statement that select ``record`` or, if ``negated``, all others."""
        canonical = record.account or self.formation.owner_id
        number = account_number(canonical)
        arn = f"arn:aws:iam::{number}:{record.kind.name.lower()}/{record.name}"
        field, value = {
            "principal": ("AWS", arn),
            "number": ("AWS", number),
            "canonical": ("CanonicalUser", canonical),
            "account": ("aws:PrincipalAccount", number),
            "arn": ("aws:PrincipalArn", arn),
            "pattern": ("aws:PrincipalArn", arn[:-1] + "*"),
            "any_account": ("aws:PrincipalArn", arn.replace(number, "*")),
            "id": ("aws:userid", record.unique_id + ":*" * (record.kind is IdentityKind.ROLE)),
            "name": ("aws:username", record.name),
        }[form]
        if ":" not in field:
            return {"Not" * negated + "Principal": {field: value}}
        return {"Principal": "*", "Condition": {f"String{'Not' * negated}Like": {field: value}}}

    def described(self):
        return BucketProtection.unpack(self.call(lambda v: describe(v, v.bucket("bucket")).pack()))

    def store_policy(self, stored):
        command = PutBucketSetting(
            access_key=operator_id(self.owner),
            bucket="bucket",
            setting=POLICY,
            document=stored,
            access_epoch=self.call(lambda view: view.bucket("bucket").access_epoch),
        )
        assert isinstance(self.do(command), Done)

    def put(self, *statements):
        self.put_text(document(*statements))

    def put_text(self, text):
        data = normalize_policy(text, "bucket", minio_compat=False)
        policy, old = parse_bucket_policy(data, "bucket"), self.described().documents.get(POLICY)
        self.store_policy(self.call(bind_principals, data, policy, old))

    def get(self):
        stored = self.described().documents[POLICY].decode()
        return json.loads(self.call(shown_policy, stored))["Statement"]

    def take(self, source, **options):
        source = source.described() if isinstance(source, Site) else source
        carried = self.call(carry, source, bucket="bucket", owner=self.owner, **options)
        assert has_same_statements(source, carried)
        self.store_policy(carried.documents[POLICY])
        return differences(source, self.described())

    def reads(self, *records):
        return [self.explain(record).is_allowed for record in records]


def differences(original, copy):
    return [(each.aspect, each.consequence.value) for each in compare(original, copy)]


@pytest.fixture
def a(tmp_path):
    with closing((site := Site(tmp_path, "a")).store):
        yield site


@pytest.fixture
def b(tmp_path):
    with closing((site := Site(tmp_path, "b")).store):
        yield site


@pytest.mark.parametrize("is_deny", [True, False])
@pytest.mark.parametrize("kind", [IdentityKind.USER, IdentityKind.ROLE])
@pytest.mark.parametrize("form", ["principal", "arn", "pattern", "id"])
def test_restriction_reaches_a_later_namesake_and_returns(a, b, form, kind, is_deny):
    old = [a.user(name, kind, reads=is_deny) for name in ("ann", "bob")]
    a.put((deny if is_deny else allow)(*READ, **a.naming(form, old[0], negated=not is_deny)))

    assert b.take(a) == []
    b.put(*b.get())
    new = [b.user(name, kind, reads=is_deny) for name in ("ann", "bob")]

    assert b.reads(*new) == [False, True]
    assert a.take(b) == []
    assert a.reads(*old) == [False, True]


@pytest.mark.parametrize("form", ["principal", "number", "canonical", "account", "id"])
def test_deny_reaches_a_later_account_and_returns(a, b, form):
    old = a.user("ann", account=a.account("team"))
    a.put(deny(*READ, **a.naming(form, old)))

    assert b.take(a) == []
    b.put(*b.get())
    assert a.take(b) == []

    assert "denies" in a.explain(old).reason
    assert "denies" in b.explain(b.user("ann", account=b.account("team"))).reason
    assert b.reads(b.user("Ann2")) == [True]


def test_deny_follows_a_rename_and_ignores_the_path_and_case(a, b):
    ann = a.user("ann")
    a.put(deny(*READ, **a.naming("principal", ann)))
    a.change(replace(ann, name="anne"))
    assert b.take(a) == []
    assert b.reads(b.user("ANNE", path="/staff/"), b.user("ann")) == [False, True]


@pytest.mark.parametrize("confirms", [True, False])
@pytest.mark.parametrize("is_deny", [True, False])
@pytest.mark.parametrize("form", ["principal", "arn", "pattern", "any_account", "id", "name"])
def test_grant_needs_a_confirmation_except_at_home(a, b, form, is_deny, confirms):
    old, new = a.user("ann", reads=is_deny), b.user("ann", reads=is_deny)
    statement = (deny if is_deny else allow)(*READ, **a.naming(form, old, negated=is_deny))
    a.put(statement)

    assert b.take(a) == STRICTER
    b.put(*b.get())
    if confirms:
        b.take(b, allows_namesakes=True)
        b.put(*b.get())
        assert differences(a.described(), b.described()) == []

    assert b.reads(new) == [confirms]
    a.take(b)
    assert (a.get(), a.reads(old)) == ([statement], [True])


def test_grant_never_waits_for_a_later_user(a, b):
    fields = a.naming("principal", a.user("ann"))
    a.put(deny("s3:PutObject", READ[1], **fields), allow(*READ, **fields))
    assert b.take(a, allows_namesakes=True) == STRICTER
    denial, _ = b.get()
    with pytest.raises(MalformedPolicy):
        b.put(denial, denial | {"Effect": "Allow"})
    assert b.reads(b.user("ann", reads=False)) == [False]


def test_grant_of_a_deleted_user_is_not_confirmed(a, b):
    old, new = a.user("ann"), b.user("ann", reads=False)
    a.put(allow(*READ, **a.naming("principal", old)))
    a.change(deleted=[old])
    assert b.take(a, allows_namesakes=True) == []
    assert b.reads(new) == [False]


def test_new_owner_takes_the_place_of_the_old_one(tmp_path, b):
    with closing((c := Site(tmp_path, "c", owner="team")).store):
        old = [c.user(name, account=c.owner) for name in ("ann", "bob")]
        others = deny(*READ, **c.naming("account", old[0], negated=True))
        c.put(others, deny(*READ, **c.naming("principal", old[0])))

        assert {aspect for aspect, _ in b.take(c)} == {"owner"}
        assert b.reads(b.user("ann"), b.user("bob")) == [False, True]
        c.take(b)
        assert c.reads(*old) == [False, True]


@pytest.mark.parametrize("form", ["principal", "arn", "pattern", "id", "number"])
def test_deny_of_a_source_without_names_applies_or_is_reported(a, b, form):
    a.put(deny(*READ, **a.naming(form, a.user("ann"))))
    found = b.take(without_names(a))
    expected = (MORE_OPEN, [True]) if form in ("id", "number") else ([], [False])
    assert (found, b.reads(b.user("ann"))) == expected


@pytest.mark.parametrize(("resource", "count"), [("bucket/secret/*", 1), ("*", 0), ("other/*", 0)])
def test_deny_of_a_user_is_reported_if_it_misses_the_copy(a, resource, count):
    a.user("ann", inline_policies=(("p", document(deny(READ[0], S3 + resource)).decode()),))
    copy = a.call(carry, a.described(), bucket="copy", owner="")
    assert differences(a.described(), copy) == [("identities", "more_open")] * count


def test_description_of_a_newer_release_is_reported_and_closes_the_bucket(a, b):
    settings = ((POLICY.value, document(deny("s3:Future", READ[1], Principal="*"))), (99, b"new"))
    with_every_field = replace(
        a.described(),
        settings=settings,
        failover=b"facts",
        sessions=b"s",
        kms_key_names=("key",),
        is_minio_mode=True,
    )
    data = pack([*unpack(with_every_field.pack()), "a new field"])
    source = BucketProtection.unpack(data)
    b.store_policy(b.call(carry, source, bucket="bucket", owner="").documents[POLICY])
    assert {aspect for aspect, _ in differences(source, b.described())} == {"policy", "setting_99"}
    assert b.reads(b.user("ann")) == [False]


@pytest.mark.parametrize(
    "name", ["ann", "arn:aws:iam:::user/ann", "arn:aws:iam::123456789012:user/ann"]
)
def test_deny_of_another_store_survives_unknown_principals(b, name):
    principals = {"AWS": [name, "AIDA" + "X" * 17], "Service": "logging.s3.amazonaws.com"}
    text = document(allow("s3:Unknown", READ[1], Principal="*"), deny(*READ, Principal=principals))
    stored, omissions, lacks_deny = readable_policy(text, "bucket")
    assert (len(omissions), lacks_deny) == (1, False)
    assert b.take(BucketProtection(bucket="bucket").with_documents({POLICY: stored})) == []
    assert b.reads(b.user("ann"), b.user("bob")) == [False, True]


def without_names(site):
    """The description that a mirror has of a source that runs 0.6.0."""
    full = site.described()
    return BucketProtection.of_settings("bucket", full.versioning, full.documents)


def messages(original, copy):
    return " ".join(each.message for each in compare(original, copy))


@pytest.mark.parametrize("confirms", [True, False])
def test_home_folder_needs_a_confirmation_except_at_home(a, b, confirms):
    old, new = a.user("ann", reads=False), b.user("ann", reads=False)
    statement = allow(READ[0], HOME, Principal="*")
    a.put(statement)

    assert b.take(a) == STRICTER
    if confirms:
        b.take(b, allows_namesakes=True)
        assert differences(a.described(), b.described()) == []
    b.put(*b.get())

    assert b.explain(new, resource="bucket/ann/k").is_allowed is confirms
    a.take(b)
    assert a.get() == [statement]
    assert a.explain(old, resource="bucket/ann/k").is_allowed


TEAM = {"aws:PrincipalTag/team": "ann"}
# With each statement, a user named ann or a caller with the tag can read bucket/ann/k.
BY_CALLER = {
    "exempt by name": {"Effect": "Deny", "Action": READ[0], "NotResource": HOME},
    "exempt by tag": deny(*READ, Condition={"StringNotEquals": TEAM}),
    "denied by tag": deny(*READ, Condition={"StringEquals": {"aws:PrincipalTag/team": "bob"}}),
    "denied by id": deny(READ[0], S3 + "bucket/${aws:userid}/*"),
    "allowed by tag": allow(*READ, Condition={"StringEquals": TEAM}),
    "allowed by variable": allow(READ[0], S3 + "bucket/${aws:PrincipalTag/team}/*"),
}


@pytest.mark.parametrize("confirms", [True, False])
@pytest.mark.parametrize("kind", [IdentityKind.USER, IdentityKind.ROLE])
@pytest.mark.parametrize("case", BY_CALLER)
def test_tag_or_variable_needs_a_confirmation_except_at_home(a, b, case, kind, confirms):
    statement = BY_CALLER[case] | {"Principal": "*", "Sid": "ByCaller"}
    fields = {"reads": statement["Effect"] == "Deny", "tags": (("team", "ann"),)}
    old, new = (site.user("ann", kind, **fields) for site in (a, b))
    a.put(statement)
    is_allowed = a.explain(old, resource="bucket/ann/k").is_allowed
    assert is_allowed or (case, kind) == ("exempt by name", IdentityKind.ROLE)

    found = b.take(a)
    assert not b.explain(new, resource="bucket/ann/k").is_allowed
    assert found == STRICTER
    assert "sos bucket allow-namesakes bucket" in messages(a.described(), b.described())
    if confirms:
        b.take(b, allows_namesakes=True)
        assert differences(a.described(), b.described()) == []
    b.put(*b.get())

    assert b.explain(new, resource="bucket/ann/k").is_allowed is (confirms and is_allowed)
    a.take(b)
    assert a.get() == [statement]


def test_unconfirmed_deny_by_tag_spares_other_objects_and_callers_without_tags(a, b):
    by_tag = {"StringEquals": TEAM}
    a.put(deny(READ[0], S3 + "bucket/ann/*", Principal="*", Condition=by_tag))
    b.take(a)
    assert b.reads(b.user("bob")) == [True]
    policy = parse_bucket_policy(b.described().documents[POLICY], "bucket")
    for account in (NOBODY, ""):
        principal = principal_of(account, b.formation.owner_id)
        request = principal.request("s3:getobject", "bucket/ann/k", {})
        assert policy.deciding_statement(request) is None


def test_deny_by_tag_outside_a_list_is_also_unconfirmed(a, b):
    statement = BY_CALLER["exempt by tag"] | {"Principal": "*"}
    a.put_text(json.dumps({"Version": "2012-10-17", "Statement": statement}).encode())
    b.take(a)
    assert b.reads(b.user("ann", tags=(("team", "ann"),))) == [False]


def test_deny_by_tag_that_is_added_to_another_policy_stays_unconfirmed(a, b):
    a.put(BY_CALLER["exempt by tag"] | {"Principal": "*"})
    b.put(allow(*READ, Principal="*"))
    carried = b.call(carry, a.described(), bucket="bucket", owner="")
    b.store_policy(with_denies(b.described(), carried).documents[POLICY])
    assert b.reads(b.user("ann", tags=(("team", "ann"),))) == [False]


@pytest.mark.parametrize("case", BY_CALLER)
def test_tag_or_variable_that_an_earlier_release_has_copied_is_reported(a, b, case):
    for site in (a, b):
        site.put(BY_CALLER[case] | {"Principal": "*"})
    assert (differences(a.described(), b.described()), a.take(a)) == (MORE_OPEN, [])


@pytest.mark.parametrize("form", ["id", "number"])
def test_restriction_that_cannot_be_mapped_takes_the_grants_along(a, b, form):
    public = allow(*READ, Principal="*")
    a.put(public, deny(*READ, **a.naming(form, a.user("ann"))))
    source = without_names(a)
    source = source.with_documents(source.documents | {BucketSetting.ACL: b"public-read"})
    carried = b.call(carry, source, bucket="bucket", owner="")
    b.store_policy(carried.documents[POLICY])

    assert b.reads(b.user("ann", reads=False)) == [False]
    assert BucketSetting.ACL not in carried.documents
    assert json.dumps(public) in messages(source, carried)


@pytest.mark.parametrize("form", ["account", "id", "arn"])
def test_confirmation_is_advised_only_where_it_helps(a, b, form):
    a.put(deny(*READ, **a.naming(form, a.user("ann"), negated=True)))
    source, ann = without_names(a), b.user("ann")
    b.take(source)
    advice = messages(source, b.described())
    b.take(b, allows_namesakes=True)
    assert b.reads(ann) == ["allow-namesakes" in advice] == ["PutBucketPolicy" not in advice]
