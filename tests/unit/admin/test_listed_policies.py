"""How a list of rights names the policies of an identity."""

import asyncio
from contextlib import closing
from copy import replace

import pytest

from sos.admin.stores.rights import rights_of
from sos.s3.access.reports.rules_index import RulesIndex
from tests.support.catalog.identities import Identities
from tests.support.samples.identities import GROUP, POLICY, USER
from tests.support.samples.policies import S3, allow, document

TEXT = document(allow("s3:GetObject", f"{S3}bucket/*")).decode()


@pytest.mark.parametrize("is_group_enabled", [True, False])
def test_managed_policies_are_listed_once_by_their_bare_name(tmp_path, is_group_enabled):
    catalog = Identities(tmp_path)
    with closing(catalog.store) as store:
        catalog.change(
            replace(POLICY, name="reports", versions=(replace(POLICY.versions[0], document=TEXT),)),
            replace(
                GROUP, enabled=is_group_enabled, attached_policies=(POLICY.unique_id, "read-only")
            ),
            replace(USER, inline_policies=(("own", TEXT),), attached_policies=("read-only",)),
        )
        listed = asyncio.run(rights_of(store, RulesIndex(), "user", ["ann"], account="", now_ms=1))
    assert listed.rights["ann"].policies == (
        "inline policy own of user ann",
        "read-only",
        "reports",
    )
