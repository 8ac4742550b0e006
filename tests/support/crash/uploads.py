"""A multipart upload that completes with the first of two parts, so the second is discarded."""

from collections.abc import Callable
from typing import Any, Final

from sos.catalog.schema.commands import ListedPart
from sos.catalog.schema.model import StoredHeaders, WriteCondition
from sos.catalog.schema.results import UploadCreated
from sos.service.objects.requests import CompleteRequest, CreateUploadRequest, ObjectRef
from sos.service.services import Services
from tests.support.node_sim.workloads.clients import Body, body_of, etag_of

_PART_BYTES: Final = 30_000


def upload(ask: Callable[[Callable[[Services], Any]], Any], target: ObjectRef) -> Any:
    """Run the upload and return the result of Complete, or of the step that failed.

    ``ask`` runs a use case on some gateway and returns its result.
    """
    data = body_of(0, _PART_BYTES)
    created = ask(
        lambda cases: cases.uploads.create(
            cases.sessions.internal(),
            CreateUploadRequest(target, StoredHeaders(), None, composite=False),
        )
    )
    if not isinstance(created, UploadCreated):
        return created
    found = ask(lambda cases: cases.uploads.find(cases.sessions.internal(), target, created.upload))
    for number in (1, 2):

        def put_part(cases: Services, number: int = number) -> Any:
            # The first part is streamed, and the second is sent as one message.
            body = Body(data, 0.0, declares_length=number == 2)
            return cases.uploads.put_part(
                cases.sessions.internal(), target, found, number, body, is_checksum_sent=False
            )

        ask(put_part)
    complete = CompleteRequest(
        target=target,
        upload=created.upload,
        parts=(ListedPart(number=1, etag=etag_of(data)),),
        condition=WriteCondition(),
        checksum=None,
        composite=None,
        size_bytes=None,
    )
    return ask(lambda cases: cases.uploads.complete(cases.sessions.internal(), complete))
