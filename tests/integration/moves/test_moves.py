"""P38: a move carries each protection, or its command reports the difference.

``SOS_MOVES`` replaces the chains. It takes seeds, ranges of seeds and named chains, as in
``SOS_MOVES=7,100:120,fork+promotion``. A chain can also name the ``CHANGES`` of rights.
"""

import os

import pytest

from tests.support.moves.callers import boto_client
from tests.support.moves.chain import Chain, moves_of_seed
from tests.support.moves.changes import CHANGES
from tests.support.moves.judge import Contract
from tests.support.moves.moves import MOVES, Result
from tests.support.seeds import seed_of

pytestmark = pytest.mark.timeout(600)

CHAINS = (
    "1:4,adoption+bucket_restore,cluster_restore+fork,import+bucket_restore_elsewhere+key_rotation,"
    "key_narrowing+promotion+key_revocation+user_narrowing+deny_edit+adoption,"
    "promotion+adoption,upgrade+rollback,upgrade+growth+drive_restore"
)
_ON_DRIVES = ("growth", "drive_restore")


def parse_chains(text):
    for item in text.split(","):
        first, _, end = item.partition(":")
        if first.isdigit():
            for case in range(int(first), int(end or int(first) + 1)):
                yield pytest.param("+".join(moves_of_seed(seed_of(case))), id=str(case))
        else:
            yield item


def check_moves(request, sites, names):
    fixture = "released_original" if names[0] == "upgrade" else "original"
    chain = Chain(sites, request.getfixturevalue(fixture))
    for count, name in enumerate(names, 1):
        if name in CHANGES:
            chain.change_rights(CHANGES[name])
        elif found := chain.apply(MOVES[name]):
            heading = f"P38 is broken by the last move of SOS_MOVES={'+'.join(names[:count])}"
            raise AssertionError("\n".join([heading, *found]))


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.long) if name in _ON_DRIVES else name for name in MOVES],
)
def test_move_reports_every_difference(request, sites, name):
    """P38, for each move alone."""
    check_moves(request, sites, [name])


@pytest.mark.long
@pytest.mark.parametrize("names", list(parse_chains(os.environ.get("SOS_MOVES", CHAINS))))
def test_chain_reports_every_difference(request, sites, names):
    """P38, for a move of what earlier moves have produced."""
    check_moves(request, sites, names.split("+"))


def test_control_that_removes_protection_silently_is_caught(sites, original):
    def careless_move(chain):
        site, s3 = chain.store.site, boto_client(chain.store.site)
        s3.delete_bucket_policy(Bucket="shared")
        s3.delete_public_access_block(Bucket="blocked")
        s3.put_object_legal_hold(Bucket="locked", Key="held", LegalHold={"Status": "OFF"})
        s3.delete_object_tagging(Bucket="plain", Key="small")
        s3.delete_object(Bucket="paused", Key="due/file")
        site.run("lifecycle", "resume", "paused")
        site.run("encryption", "disable")
        yield Result(chain.store, Contract(carries=set()), [])

    found = "\n".join(Chain(sites, original).apply(careless_move))
    for expected in (
        "shared: may read 'deny-name' gained ['denied', 'namesake', 'session']: a Deny was dropped",
        "blocked: may read 'public-acl' gained ['anonymous',",
        "locked: may destroy 'held' gained ['the owner',",
        "plain: content 'small' lost ['TagSet/",
        "paused: keys '' lost ['due/file']",
        "paused: expiration '' gained",
        "plain: encryption of new objects '' lost",
    ):
        assert expected in found
