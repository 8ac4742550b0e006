"""A catalog session authorizes every read and proposal of its own request, and of no other."""

import asyncio
import inspect
from contextlib import closing

import pytest

from sos.base.errors import NotAllowed
from sos.catalog.schema.results import Rejection
from sos.catalog.store.catalog_store import CatalogStore
from sos.s3.errors import AccessDenied
from sos.service.buckets.service import BucketService
from sos.service.catalog_access.client import CatalogClient
from sos.service.catalog_access.session import SessionFactory
from sos.service.objects.copying import CopyService
from sos.service.objects.multipart import UploadService
from sos.service.objects.service import ObjectService
from tests.support.s3.endpoint import DirectLink, StoreViews
from tests.support.samples.catalog import create_bucket, formation


class DenyAll:
    bucket = "bucket"
    needs_precheck = True
    is_authorized = depends_on_object = handler_retries = False

    def authorize(self, view, lookups):
        raise NotAllowed(AccessDenied())


@pytest.fixture
def sessions(tmp_path):
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        yield SessionFactory(CatalogClient(DirectLink(store), StoreViews(store)))


def test_denied_request_runs_no_query_and_proposes_nothing(sessions):
    async def scenario():
        denied, queried = sessions.for_request(DenyAll()), []
        for call in (denied.read, denied.check):
            with pytest.raises(NotAllowed):
                await call(queried.append)
        with pytest.raises(NotAllowed):
            await denied.propose(create_bucket())

        assert not queried
        assert await sessions.internal().read(lambda view: view.bucket("bucket")) is None

    asyncio.run(scenario())


def test_sessions_of_one_task_keep_their_own_served_index(sessions):
    async def scenario():
        first, second = sessions.internal(), sessions.internal()
        before = await first.read(lambda view: view.applied_index)
        assert not isinstance(await second.propose(create_bucket()), Rejection)
        after = await second.read(lambda view: view.applied_index)

        assert first.served_index == before < after == second.served_index

    asyncio.run(scenario())


@pytest.mark.parametrize("service", [BucketService, CopyService, ObjectService, UploadService])
def test_every_service_method_requires_a_session(service):
    for name, method in inspect.getmembers(service, inspect.iscoroutinefunction):
        session = inspect.signature(method).parameters["session"]
        assert session.default is inspect.Parameter.empty, name
