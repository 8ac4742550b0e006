"""A Deny on tags that an object got after a snapshot outlives the object. Explain agrees."""

from contextlib import closing

import pytest

from sos.base.features import LEVEL, LEVEL_SERVED_MIN
from sos.catalog.schema.commands import RaiseLevel
from sos.catalog.schema.security.identities import IdentityKind
from sos.s3.access.reports.explain import explain
from tests.support.cluster.identity import allow
from tests.support.s3.accounts import add_guest
from tests.support.s3.endpoint import serve
from tests.support.s3.identities import Identities
from tests.support.s3.snapshots import EVERYTHING, Past

SECRET = b"<Tagging><TagSet><Tag><Key>is</Key><Value>secret</Value></Tag></TagSet></Tagging>"
NO_SECRETS = allow(
    "s3:*", Effect="Deny", Condition={"StringEquals": {"s3:ExistingObjectTag/is": "secret"}}
)


@pytest.fixture(scope="module", params=[LEVEL_SERVED_MIN, LEVEL])
def endpoint(request, tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        endpoint.start(endpoint.link.propose(RaiseLevel(level=request.param))).result(30)
        add_guest(endpoint)
        yield endpoint


@pytest.fixture
def ids(endpoint):
    with closing(Identities(endpoint)) as identities:
        yield identities


@pytest.fixture
def past(endpoint):
    made = Past(endpoint)
    with closing(made.owner), closing(made.guest):
        yield made


def tag(past, client, body=SECRET):
    response = client.request("PUT", f"/{past.name}/kept", query=[("tagging", "")], body=body)
    assert response.status == 200, response.body


def is_explained_as_allowed(endpoint, record, action, resource):
    with endpoint.store.view() as view:
        return explain(view, record, action, resource, {}, now_ms=1).is_allowed


@pytest.mark.parametrize("change", ["delete", "overwrite"])
def test_deny_on_tags_outlives_the_object(past, ids, endpoint, change):
    user = ids.user(EVERYTHING, NO_SECRETS)
    assert past.ask("GET /ALIAS/kept", user).status == 200
    tag(past, past.owner)
    if change == "delete":
        assert past.ask("DELETE /BUCKET/kept", user).status == 204
    else:
        assert user.request("PUT", f"/{past.name}/kept", body=b"other").status == 200
        tag(past, user, SECRET.replace(b"secret", b"open"))
    for line in (
        "GET /ALIAS/kept",
        "HEAD /ALIAS/kept",
        "PUT /BUCKET/copy ALIAS/kept",
        "POST /BUCKET?sos-rollback&snapshot=s",
        "POST /BUCKET?sos-fork&target=BUCKET-f",
    ):
        assert past.ask(line, user).status == 403, line
    assert past.ask("GET /ALIAS/in/gone", user).status == 200
    assert past.ask("GET /ALIAS/kept").status == 200
    record = ids.identity(IdentityKind.USER, EVERYTHING, NO_SECRETS)
    assert not is_explained_as_allowed(endpoint, record, "GetObject", f"{past.alias}/kept")


def test_removed_tag_no_longer_denies(past, ids):
    user = ids.user(EVERYTHING, NO_SECRETS)
    tag(past, past.owner)
    assert past.ask("DELETE /BUCKET/kept?tagging").status == 204
    assert past.ask("DELETE /BUCKET/kept").status == 204
    assert past.ask("GET /ALIAS/kept", user).status == 200


def test_explain_answers_as_a_request_to_an_alias_does(past, ids, endpoint):
    old_tag = {"StringEquals": {"s3:ExistingObjectTag/a": "b"}}
    for statements in (
        [allow("s3:*")],
        [allow("*", [past.arn, f"{past.arn}/*"])],
        [allow("*", f"arn:aws:s3:::{past.alias}*")],
        [EVERYTHING, allow("s3:GetObject", f"{past.arn}/kept", Effect="Deny")],
        [EVERYTHING, NO_SECRETS | {"Condition": old_tag}],
    ):
        user, record = ids.user(*statements), ids.identity(IdentityKind.USER, *statements)
        for method, action, resource in (
            ("GET", "GetObject", "ALIAS/kept"),
            ("GET", "GetObject", "ALIAS/in/gone"),
            ("GET", "GetObject", "BUCKET--none-s3alias/kept"),
            ("GET", "ListBucket", "ALIAS"),
            ("DELETE", "DeleteObject", "ALIAS/kept"),
        ):
            is_served = past.ask(f"{method} /{resource}", user).status < 300
            answer = is_explained_as_allowed(endpoint, record, action, past.fill(resource))
            assert answer == is_served, (statements, action, resource)
