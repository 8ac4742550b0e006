"""Every record that can give access yields its holders, once."""

from contextlib import closing
from copy import replace
from typing import get_args

import pytest

from sos.catalog.rules.security.identity_reader import IdentityReader
from sos.catalog.schema.security.identities import AnyRecord, PolicyVersion
from sos.catalog.schema.security.identity_tables import TABLE_OF
from sos.s3.access.decisions import decide
from sos.s3.access.reports.holders import SignOnHolder, holders_in, holders_of, record_page
from tests.support.catalog.identities import Identities
from tests.support.samples import identities as samples
from tests.support.samples.catalog import ROOT
from tests.support.samples.policies import allow, document

RIGHTS = document(allow("s3:GetObject", "*"), allow("sos:AdminCluster", "*")).decode()
POLICY = replace(samples.POLICY, versions=(PolicyVersion(number=1, document=RIGHTS, created_ms=1),))
PROVIDER = replace(
    samples.PROVIDER, grants=(("", ("SOSOwnKeysAccess",)), ("ops", (POLICY.unique_id,)))
)
MAPPED = {"everyone of issuer.example", "sign-on group ops of issuer.example"}
STORED = {"user ann", "role deploy", "key ANN", f"key {ROOT}"}


@pytest.fixture
def catalog(tmp_path):
    found = Identities(tmp_path)
    with closing(found.store):
        found.change(
            *(row for row in samples.RECORDS if row not in (samples.POLICY, samples.PROVIDER))
        )
        found.change(POLICY, PROVIDER)
        yield found


def labels(catalog):
    with catalog.store.view() as view:
        return [holder.label for holder in holders_of(view, "") if holder.is_enabled]


def test_every_kind_of_record_has_a_table_that_is_searched():
    assert set(TABLE_OF) == set(get_args(AnyRecord)) == set(map(type, samples.RECORDS))


def test_group_holds_rights_by_a_mapping_or_by_the_name_of_a_policy(catalog):
    found = labels(catalog)
    assert len(found) == len(set(found))
    assert set(found) > STORED | MAPPED
    for name, is_claimable in (("policy", True), ("read-only", True), ("SOSOwnKeysAccess", False)):
        assert (f"sign-on group {name} of issuer.example" in found) is is_claimable

    catalog.change(replace(PROVIDER, matches_policy_names=False))
    assert set(labels(catalog)) == STORED | MAPPED
    catalog.change(replace(PROVIDER, sign_in=None))
    assert set(labels(catalog)) == STORED


@pytest.mark.parametrize("limit", [1, 2, 100])
def test_pages_have_each_holder_once(catalog, limit):
    found = []
    position = b""
    with catalog.store.view() as view:
        while True:
            records, position = record_page(view, position, limit)
            reader = IdentityReader(view)
            page = [holder for record in records for holder in holders_in(reader, record)]
            found += page
            if not position:
                break
        assert [holder for holder in found if holder.account == ""] == list(holders_of(view, ""))


def test_only_a_mapped_group_administers(catalog):
    with catalog.store.view() as view:
        for group, administers in (("ops", True), ("policy", False)):
            person = SignOnHolder(PROVIDER, group).principal(view)
            assert decide(person, "s3:GetObject", "arn:aws:s3:::bucket/key", {}).is_allowed
            assert decide(person, "sos:AdminCluster", "*", {}).is_allowed is administers
