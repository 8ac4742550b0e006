"""Sends a mirror's requests to a source bucket."""

import json
from copy import replace
from urllib.parse import quote

from sos.service.ingest.messages import decode
from sos.service.mirror.messages import PROTOCOL_LEVEL, Buckets, Page, Round
from tests.support.s3.accounts import Bucket
from tests.support.s3.routes import FORMS, Route

RELEASE = "POST", "sos-mirror-release"


def message(kind, response):
    assert response.status == 200, response.body
    return decode(kind, response.body)


class Source(Bucket):
    """A bucket, and the requests of one mirror. ``last`` is its latest round."""

    def __init__(self, endpoint, client):
        super().__init__(endpoint)
        self.client = client
        self.last = None

    def write(self, key, body=b"x", method="PUT", **more):
        response = self.owner.request(method, f"/{self.name}/{quote(key)}", body=body, **more)
        assert response.status < 300, response.body
        return response

    def route(self, method, selector="sos-mirror", **arguments):
        known = {selector: "", "mirror": "m"}
        if selector == "sos-mirror":
            known["x_level"] = PROTOCOL_LEVEL
            known["x_revision"] = self.last.revision if self.last else "none"
        if self.last and (method, selector) != RELEASE:
            known["lineage"] = self.last.lineage
            known["base" if method == "POST" else "snapshot"] = self.last.snapshot
        query = [(name.replace("_", "-"), str(one)) for name, one in (known | arguments).items()]
        return Route(method=method, path=f"/{self.name}", query=tuple(query), status=0)

    def ask(self, *words, client=None, **arguments):
        route = self.route(*words, **arguments)
        return (client or self.client).request(route.method, route.path, query=route.query)

    def round(self, **arguments):
        self.last = message(Round, self.ask("POST", **arguments))
        return self.last

    def entries(self, **arguments):
        found, cursor = [], ""
        while cursor is not None:
            page = message(Page, self.ask("GET", cursor=cursor, **arguments))
            found, cursor = [*found, *page.entries], page.cursor
        assert len({one.key for one in found}) == len(found)
        return {one.key: one for one in found}

    def body(self, key, **arguments):
        return self.ask("GET", "sos-mirror-body", key=key, **arguments)

    def snapshots(self):
        listed = self.write("", b"", "GET", query=[("sos-snapshots", "")])
        return [one["name"] for one in json.loads(listed.body)["snapshots"]]

    def routes(self):
        body = self.route("GET", "sos-mirror-body", key="k")
        inventory = replace(body, query=(("sos-mirror-inventory", ""),))
        digest = self.route("GET", "sos-mirror-digest", key="k")
        return [
            self.route("GET"),
            body,
            digest,
            inventory,
            self.route("POST"),
            self.route(*RELEASE),
        ]

    def is_listed(self, client):
        response = client.request("GET", "/", query=[("sos-mirror", "")])
        return response.status != 403 and self.name in message(Buckets, response).names

    def is_open_to(self, client):
        answers = [FORMS["header"](client, one, client.credentials) for one in self.routes()]
        statuses = [one.status for one in answers]
        is_listed = self.is_listed(client)
        assert statuses == ([200] * 5 + [204] if is_listed else [403] * 6)
        return is_listed
