"""A bucket with a snapshot in an in-process endpoint that has two accounts, and its fixtures."""

import json
from contextlib import closing
from urllib.parse import parse_qsl

import pytest

from tests.support.cluster.identity import allow
from tests.support.s3.accounts import Bucket, add_guest
from tests.support.s3.endpoint import serve
from tests.support.s3.identities import Identities

EVERYTHING = allow(["s3:*", "sos:*"])


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as endpoint:
        add_guest(endpoint)
        yield endpoint


@pytest.fixture
def ids(endpoint):
    with closing(Identities(endpoint)) as identities:
        yield identities


class Past(Bucket):
    """A bucket whose snapshot ``s`` holds ``in/gone`` and ``kept``. The first is deleted since."""

    def __init__(self, endpoint):
        super().__init__(endpoint)
        self.arn = f"arn:aws:s3:::{self.name}"
        self.put(self.owner, "in/gone", {"x-amz-tagging": "a=b", "x-amz-meta-m": "old"})
        self.put(self.owner, "kept")
        self.alias = self.json("PUT /BUCKET?sos-snapshots&name=s")["alias"]
        assert self.ask("DELETE /BUCKET/in/gone").status == 204

    def fill(self, text):
        return text.replace("ALIAS", "BUCKET--s-s3alias").replace("BUCKET", self.name)

    def ask(self, line, client=None, headers=None):
        """Send ``METHOD TARGET [COPY-SOURCE]``."""
        method, target, *source = self.fill(line).split()
        path, _, query = target.partition("?")
        headers = {"x-amz-copy-source": source[0]} if source else headers
        pairs = parse_qsl(query, keep_blank_values=True)
        return (client or self.owner).request(method, path, query=pairs, headers=headers)

    def json(self, line, **more):
        response = self.ask(line, **more)
        assert response.status == 200, response.body
        return json.loads(response.body)

    def names(self, query=""):
        return [one["name"] for one in self.json(f"GET /BUCKET?sos-snapshots{query}")["snapshots"]]


@pytest.fixture
def past(endpoint):
    made = Past(endpoint)
    yield made
    made.owner.close()
    made.guest.close()
