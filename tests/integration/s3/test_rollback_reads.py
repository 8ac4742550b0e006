"""Every kind of read gets the same answer after each step of a rollback, until the last one."""

import pytest

from sos.catalog.rules.history import task_steps
from sos.catalog.schema.snapshots.bucket_tasks import AdvanceTask
from sos.service.buckets import snapshots as bucket_snapshots
from tests.support.s3.accounts import add_guest
from tests.support.s3.endpoint import serve
from tests.support.s3.snapshots import Past

ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
READS = (
    "GET /BUCKET",
    "GET /BUCKET?list-type=2&delimiter=/",
    "GET /BUCKET?versions",
    "GET /BUCKET?versions&key-marker=in/gone&version-id-marker=null",
    "GET /BUCKET?sos-diff&from=s&prefix=in/",
    *(
        form.format(key)
        for key in ("in/gone", "in/new")
        for form in (
            "GET /BUCKET/{}",
            "HEAD /BUCKET/{}",
            "GET /BUCKET/{}?tagging",
            "GET /BUCKET/{}?acl",
            "GET /BUCKET/{}?versionId=null",
            "PUT /BUCKET-copies/copy BUCKET/{}",
            "PUT /BUCKET-copies/copy BUCKET/{}?versionId=null",
        )
    ),
)
WRITES = ("PUT /BUCKET/in/new", "DELETE /BUCKET/in/new", "PUT /BUCKET/in/new BUCKET/kept")


def answers(past):
    responses = {line: past.ask(line) for line in READS}
    return {
        line: one.body if one.status == 200 and line.startswith("GET") else one.status
        for line, one in responses.items()
    }


@pytest.mark.parametrize("is_versioned", [False, True])
def test_reads_do_not_change_and_writes_get_503(tmp_path, monkeypatch, is_versioned):
    monkeypatch.setattr(task_steps, "STEP_ROWS_MAX", 1)
    monkeypatch.setattr(bucket_snapshots, "_FIRST_STEPS", 0)
    with serve(tmp_path) as endpoint:
        add_guest(endpoint)
        past = Past(endpoint)
        past.ask("PUT /BUCKET-copies")
        past.put(past.owner, "in/new")
        if is_versioned:
            query = [("versioning", "")]
            assert (
                past.owner.request("PUT", f"/{past.name}", query=query, body=ENABLED).status == 200
            )
        before = answers(past)
        past.json("POST /BUCKET?sos-rollback&snapshot=s&prefix=in/")

        step = AdvanceTask(target=past.name, now_ms=1)
        while endpoint.start(endpoint.link.propose(step)).result().existed:
            assert answers(past) == before
            assert {past.ask(line).status for line in WRITES} == {503}

        assert past.ask("GET /BUCKET/in/gone").status == 200
        assert past.ask("GET /BUCKET/in/new").status == 404
        past.owner.close()
        past.guest.close()
