from contextlib import closing

import pytest

from sos.catalog.store.catalog_store import CatalogStore
from tests.support.samples.catalog import formation
from tests.unit.iam.directories import LocalIam


@pytest.fixture
def iam(tmp_path):
    with closing(CatalogStore.create(tmp_path / "catalog", formation())) as store:
        yield LocalIam(store)
