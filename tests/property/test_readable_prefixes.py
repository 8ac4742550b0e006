"""The shortcut for GETs allows nothing that the evaluator denies."""

import itertools
import json
import random

from sos.catalog.schema.security.condition_keys import context_of_client
from sos.s3.access.decisions import decide
from sos.s3.access.policy.model import PolicyKind
from sos.s3.access.policy.parser import parse_policy
from sos.s3.access.principals.principal import principal_of
from sos.s3.access.readable_prefixes import ReadablePrefixes

PIECES = ("a", "b", "*", "?", "${*}", "${aws:username}", "${aws:referer, 'a'}")
CLIENTS = [("10.0.0.1", "http"), ("10.0.0.1", "https"), ("10.0.0.2", "http"), ("", "http")]
CONDITIONS = [
    {"Null": {"aws:referer": "true"}},
    {"Null": {"aws:referer": "false"}},
    {"IpAddress": {"aws:SourceIp": "10.0.0.1"}},
    {"NotIpAddress": {"aws:SourceIp": "10.0.0.1"}},
    {"Bool": {"aws:SecureTransport": "false"}},
    {"StringEquals": {"aws:username": "${aws:referer, 'a'}"}},
]
KEYS = ["".join(each) for n in (1, 2, 3) for each in itertools.product("ab*", repeat=n)]


def draw_statement(rng):
    def rarely(rare, usual):
        return rare if rng.random() < 0.12 else usual

    path = "".join(rng.choices(PIECES, k=rng.randrange(3))) + rarely("a", "*")
    resource = rarely("*", f"arn:aws:{rarely('kms', 's3')}:::bucket/{path}")
    return {
        "Effect": rarely("Deny", "Allow"),
        rarely("NotAction", "Action"): rarely("s3:PutObject", "s3:Get*"),
        rarely("NotResource", "Resource"): resource,
        **rng.choice([{}, {}, {"Condition": rng.choice(CONDITIONS) | rng.choice(CONDITIONS)}]),
    }


def draw_policy(rng):
    statements = [draw_statement(rng) for _ in range(rng.randint(1, 2))]
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    return parse_policy(text, PolicyKind.IDENTITY)


def test_evaluator_allows_every_key_under_a_readable_prefix():
    rng, hits = random.Random(1), 0
    for _ in range(600):
        policies = [draw_policy(rng) for _ in range(rng.randrange(3))]
        user = principal_of("", "0a" * 32).as_user(
            unique_id="u", arn="", name=rng.choice("a*"), policies=policies
        )
        for _ in range(rng.randrange(3)):
            user = user.narrowed(draw_policy(rng))
        readable = ReadablePrefixes(user)
        for key, client, headers in itertools.product(KEYS, CLIENTS, ({}, {"aws:referer": "b"})):
            if readable.allows(f"bucket/{key}", *client):
                context = context_of_client(*client) | headers
                hits += 1
                decision = decide(user, "s3:GetObject", f"arn:aws:s3:::bucket/{key}", context)
                assert decision.is_allowed, (user, key)
    assert hits > 1000
