"""This build applies a log of a release with the same digest as that release, after every entry."""

import json
from contextlib import closing

import pytest

from sos.catalog.schema.codec import decode_command, decode_formation, encode_command
from sos.catalog.schema.commands import PutBucketSetting
from sos.catalog.schema.mirroring.mirrors import EndMirror
from sos.catalog.schema.security.identities import ChangeIdentities
from sos.catalog.store.catalog_store import CatalogStore
from tests.support.release.fixtures import LEVELS, Fixture
from tests.support.samples.catalog import Entry


@pytest.fixture(scope="module", params=LEVELS)
def released(request, tmp_path_factory):
    fixture = Fixture(request.param, tmp_path_factory.mktemp("released"))
    return json.loads((fixture.directory / "journals.json").read_text())


def test_released_commands_keep_their_bytes(released):
    for command in map(bytes.fromhex, released["commands"]):
        decoded = decode_command(command)
        written = encode_command(decoded)
        if type(decoded) in (ChangeIdentities, EndMirror, PutBucketSetting):
            # Some versions of these differ only in their feature level, and are no longer written.
            assert written[:2] + written[3:] == command[:2] + command[3:]
            assert decode_command(written) == decoded
        else:
            assert written == command


@pytest.mark.parametrize("name", ["served", "samples"])
def test_released_log_gives_the_released_digests(tmp_path, released, name):
    """One log is a real node's journal, and the other has every command in random order."""
    journal = released["journals"][name]
    formation = decode_formation(bytes.fromhex(journal["formation"]))
    assert journal["entries"]
    with closing(CatalogStore.create(tmp_path / "catalog", formation)) as store:
        for index, (term, payload, *digests) in enumerate(journal["entries"], 2):
            store.apply([Entry(index=index, term=term, payload=bytes.fromhex(payload))])
            with store.view() as view:
                state = view.state()
            assert [state.chain.hex()[:8], state.record_sum % 2**32] == digests, index
