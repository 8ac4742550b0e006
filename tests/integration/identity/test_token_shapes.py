"""Session tags and trust policies, with a mock's tokens in the shapes of well-known issuers."""

import json
from functools import partial

import pytest
from botocore.exceptions import ClientError

from tests.support.cluster.identity import allow, create_role, policy, trust
from tests.support.cluster.operator import error_code
from tests.support.oidc.issuer import AUDIENCE, LoopbackIssuer

BUCKET = "token-shapes"
WEB, TAG_SESSION = "sts:AssumeRoleWithWebIdentity", "sts:TagSession"
TAGS = "https://aws.amazon.com/tags"
NESTED = {TAGS: {"principal_tags": {"Kind": ["contractor"]}, "transitive_tag_keys": ["Kind"]}}
FLATTENED = {f"{TAGS}/principal_tags/Kind": "contractor"}  # Entra cannot nest claims.
CONTRACTOR = {"aws:PrincipalTag/kind": "contractor"}
OWN_FOLDER = f"arn:aws:s3:::{BUCKET}/${{aws:PrincipalTag/kind}}/*"
READ = allow("s3:GetObject")
DENY = READ | {"Effect": "Deny"}
JOB = {"StringEquals": {"ISSUER:aud": AUDIENCE, "ISSUER:sub": "job"}}
GITHUB = {"sub": "repo:acme@65/app@74:ref:refs/heads/main", "repository_id": "74"}
TERRAFORM = "organization:{}:project:Default Project:workspace:prod:run_phase:apply"
GOOGLE = {"sub": "1129", "azp": "1129", "email_verified": True}


@pytest.fixture(scope="module")
def issuer():
    with LoopbackIssuer(algorithm="ES256") as running:
        yield running


@pytest.fixture(scope="module")
def provider(iam, s3, issuer):
    s3.create_bucket(Bucket=BUCKET)
    s3.put_object(Bucket=BUCKET, Key="contractor/a")
    created = iam.create_open_id_connect_provider(Url=issuer.url, ClientIDList=[AUDIENCE])
    yield (arn := created["OpenIDConnectProviderArn"])
    iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=arn)


@pytest.fixture
def new_role(iam, sts, issuer, provider, name):
    """Create a role, and return a function that exchanges a token with the given claims."""

    def create(condition, *rights, actions=WEB, denial=None):
        statements = json.loads(trust({"Federated": provider}, actions, Condition=condition))
        (trusted,) = statements["Statement"]
        denials = [trusted | {"Effect": "Deny"} | denial] if denial else []
        text = policy(trusted, *denials).replace("ISSUER", issuer.host)
        role = create_role(iam, name, text, *rights)
        exchange = partial(sts.assume_role_with_web_identity, RoleArn=role, RoleSessionName="job")
        return lambda **claims: exchange(WebIdentityToken=issuer.token(**claims))["Credentials"]

    return create


def is_allowed(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        if error.response["Error"]["Code"] != "AccessDenied":
            raise
        return False
    return True


def reads(client):
    return is_allowed(client.get_object, Bucket=BUCKET, Key="contractor/a")


@pytest.mark.parametrize("actions", [[WEB], [WEB, TAG_SESSION]], ids=["untrusted", "trusted"])
@pytest.mark.parametrize(
    "rights",
    [
        [READ, DENY | {"Condition": {"StringEquals": CONTRACTOR}}],
        [READ, DENY | {"Resource": OWN_FOLDER}],
        [READ | {"Condition": {"StringNotEquals": CONTRACTOR}}],
    ],
    ids=["condition", "variable", "negated-allow"],
)
def test_tags_restrict_a_session_and_those_derived_from_it(
    iam, connect, new_role, name, actions, rights
):
    exchange = new_role(JOB, *rights, actions=actions)
    iam.tag_role(RoleName=name, Tags=[{"Key": "kind", "Value": "staff"}])
    assert reads(connect("s3", exchange()))
    for claims in (NESTED, FLATTENED):
        session = exchange(**claims)
        derived = connect("sts", session).assume_role(Tags=[{"Key": "kind", "Value": "staff"}])
        assert not reads(connect("s3", session))
        assert not reads(connect("s3", derived["Credentials"]))


@pytest.mark.parametrize("actions", [[WEB], [WEB, TAG_SESSION]], ids=["untrusted", "trusted"])
@pytest.mark.parametrize(
    "rights",
    [
        [READ | {"Condition": {"StringEquals": CONTRACTOR}}],
        [READ | {"Resource": OWN_FOLDER}],
        [READ, DENY | {"Condition": {"StringNotEquals": CONTRACTOR}}],
    ],
    ids=["condition", "variable", "exemption"],
)
def test_tags_grant_only_with_tag_session(connect, new_role, actions, rights):
    session = new_role(JOB, *rights, actions=actions)(**NESTED)
    for each in (session, connect("sts", session).assume_role()["Credentials"]):
        assert reads(connect("s3", each)) is (TAG_SESSION in actions)


@pytest.mark.parametrize("actions", [[WEB], [WEB, TAG_SESSION]], ids=["untrusted", "trusted"])
def test_trust_policy_can_require_a_trusted_tag(new_role, actions):
    exchange = new_role(JOB | {"StringLike": {"aws:RequestTag/kind": "con*"}}, actions=actions)
    assert not is_allowed(exchange)
    assert is_allowed(exchange, **NESTED) is (TAG_SESSION in actions)


@pytest.mark.parametrize(
    "denial", [{"Action": TAG_SESSION}, {"Condition": {"StringEquals": {"aws:TagKeys": "Kind"}}}]
)
def test_trust_policy_can_deny_tags(new_role, denial):
    exchange = new_role(JOB, denial=denial)
    assert is_allowed(exchange)
    assert not is_allowed(exchange, **NESTED)


def test_malformed_tags_are_refused_instead_of_dropped(connect, new_role):
    exchange = new_role(JOB, READ)
    assert reads(connect("s3", exchange(**NESTED)))
    malformed = [{"a": ["x", "y"]}, {"a": "x", "A": "y"}, {"a\nb": "x"}, {"a": {}}, {"": "x"}, 7]
    for claim in ("text", {"kind": "x"}, *({"principal_tags": each} for each in malformed)):
        assert error_code(exchange, **{TAGS: claim}) == "InvalidIdentityToken"


@pytest.mark.parametrize(
    ("condition", "claims", "outsider"),
    [
        ({"StringLike": {"ISSUER:repository_id": "74"}}, GITHUB, {"repository_id": "75"}),
        ({"StringLike": {"ISSUER:sub": "repo:acme@*"}}, GITHUB, {"sub": "repo:acmes@9/app@8:x"}),
        (
            {"StringLike": {"ISSUER:sub": "organization:acme:project:*"}},
            {"sub": TERRAFORM.format("acme")},
            {"sub": TERRAFORM.format("other")},
        ),
        (
            {"ForAnyValue:StringEquals": {"ISSUER:roles": "Data.Read"}},
            {"roles": ["Other", "Data.Read"], "azp": "client", "ver": "2.0"},
            {"roles": ["Other"]},
        ),
        (
            {"StringLike": {"ISSUER:sub": "1129"}, "Bool": {"ISSUER:email_verified": True}},
            GOOGLE,
            {"email_verified": False},
        ),
        (
            {"StringEquals": {"ISSUER:oaud": AUDIENCE, "ISSUER:aud": "1129", "ISSUER:sub": "1129"}},
            GOOGLE,
            {"azp": "other"},
        ),
    ],
    ids=["github-id", "github-subject", "terraform", "entra", "google-bool", "google-oaud"],
)
def test_usual_trust_policy_admits_only_its_tokens(new_role, condition, claims, outsider):
    exchange = new_role({"StringEquals": {"ISSUER:aud": AUDIENCE}} | condition)
    assert is_allowed(exchange, **claims)
    assert not is_allowed(exchange, **claims | outsider)


@pytest.mark.parametrize(
    ("claim", "pattern"),
    [
        ("sub", TERRAFORM.format("*")),
        ("sub", "organization:acme*"),
        ("sub", "repo:acme*/app*"),
        ("repository_id", "7*"),
        ("ref", "refs/heads/main"),
    ],
)
def test_trust_policy_that_admits_other_customers_is_refused(new_role, claim, pattern):
    condition = {"StringLike": {"ISSUER:aud": AUDIENCE, f"ISSUER:{claim}": pattern}}
    assert error_code(partial(new_role, condition)) == "MalformedPolicyDocument"
