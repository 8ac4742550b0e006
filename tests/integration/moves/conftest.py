from contextlib import contextmanager

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.webhooks import Receiver
from tests.support.moves.chain import Original
from tests.support.moves.observer import observe
from tests.support.moves.sites import Sites
from tests.support.moves.store import build_store
from tests.support.oidc.issuer import LoopbackIssuer


@contextmanager
def _built_by(program, directory):
    with (
        Sites(directory) as sites,
        Receiver() as receiver,
        LoopbackIssuer(algorithm="ES256") as issuer,
    ):
        store = build_store(sites, program, webhook_url=receiver.url, issuer_url=issuer.url)
        account_names = {}
        yield Original(store, observe(store, account_names), account_names)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    with _built_by(REPOSITORY, tmp_path_factory.mktemp("original")) as built:
        yield built


@pytest.fixture(scope="module")
def released_original(tmp_path_factory):
    program = checkout(RELEASE_0_9_0, tmp_path_factory.mktemp("release"))
    with _built_by(program, tmp_path_factory.mktemp("released")) as built:
        yield built


@pytest.fixture
def sites(tmp_path):
    with Sites(tmp_path) as sites:
        yield sites
