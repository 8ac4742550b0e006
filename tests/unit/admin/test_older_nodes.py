"""Commands derive the fields that an older node omits."""

from types import SimpleNamespace

import pytest

from sos.admin.operations.identities import Subjects
from sos.cli.rights import list_rights

RIGHTS = {
    "reader": {"lines": ["read in photos"]},
    "suspended": {"lines": ["nothing: the user is disabled"]},
}


@pytest.mark.parametrize(
    ("fields", "expected"), [({}, {"suspended"}), ({"denied_first": []}, set())]
)
def test_wording_of_rights_counts_only_if_the_node_omits_the_field(fields, expected):
    def post(operation, subjects):
        return SimpleNamespace(document={"rights": RIGHTS, **fields})

    assert list_rights(post, Subjects("key", tuple(RIGHTS))).denied_first == expected
