"""Compares policy evaluation with a naive evaluator that follows the IAM documentation."""

import json
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st

from sos.s3.access.policy.model import Effect, PolicyRequest
from sos.s3.access.policy.parser import parse_bucket_policy
from sos.s3.access.policy.patterns import Pattern
from tests.support.samples.policy_model import (
    ALICE,
    BOB,
    NUMBERS,
    fits,
    naive,
)

BUCKET = "buk"


# --- the naive evaluator --------------------------------------------------------------------------


# --- strategies -----------------------------------------------------------------------------------
def one_or_more(values: st.SearchStrategy[str]) -> st.SearchStrategy[Any]:
    return values | st.lists(values, min_size=1, max_size=3)


principals = st.just("*") | st.fixed_dictionaries(
    {},
    optional={
        "AWS": one_or_more(
            st.sampled_from(["*", *NUMBERS.values(), f"arn:aws:iam::{NUMBERS[ALICE]}:root"])
        ),
        "CanonicalUser": one_or_more(st.sampled_from([ALICE, BOB])),
    },
).filter(bool)
actions = one_or_more(
    st.sampled_from(["s3:*", "*", "s3:GetObject", "s3:get*", "s3:?etObject", "s3:PutObject"])
)
resources = one_or_more(
    st.sampled_from(["*", "/*", "/a*", "/a", "/?", "/*b*", "/a/*", "/**a", "/[a]"]).map(
        lambda end: f"arn:aws:s3:::{BUCKET}{end}"
    )
)
PREFIXES = ["", "a", "a/", "ab"]
conditions = st.fixed_dictionaries(
    {},
    optional={
        **{
            f"{operator}{suffix}": st.fixed_dictionaries(
                {"s3:prefix": one_or_more(st.sampled_from([*PREFIXES, "a*", "?"]))}
            )
            for operator in ("StringEquals", "StringNotEquals", "StringLike", "StringNotLike")
            for suffix in ("", "IfExists")
        },
        "IpAddress": st.fixed_dictionaries(
            {"aws:SourceIp": one_or_more(st.sampled_from(["10.0.0.0/8", "10.1.0.0/16"]))}
        ),
        "NotIpAddress": st.fixed_dictionaries({"AWS:sourceip": st.just("10.1.0.0/16")}),
        "NumericLessThan": st.fixed_dictionaries({"s3:max-keys": st.sampled_from(["5", "50"])}),
        "Null": st.fixed_dictionaries({"s3:prefix": st.sampled_from(["true", "false"])}),
    },
)


@st.composite
def statements(draw: st.DrawFn) -> dict[str, Any]:
    """Generate a statement in which any element may have its ``Not`` form."""
    found: dict[str, Any] = {"Effect": draw(st.sampled_from(["Allow", "Allow", "Deny"]))}
    for name, values in (("Principal", principals), ("Action", actions), ("Resource", resources)):
        found[draw(st.sampled_from([name, name, f"Not{name}"]))] = draw(values)
    if draw(st.booleans()):
        found["Condition"] = draw(conditions)
    return found


contexts = st.fixed_dictionaries(
    {"aws:sourceip": st.sampled_from(["10.0.0.1", "10.1.2.3", "192.168.0.1"])},
    optional={
        "s3:prefix": st.sampled_from(PREFIXES),
        "s3:max-keys": st.sampled_from(["1", "10", "x"]),
    },
)


@given(
    rows=st.lists(statements(), min_size=1, max_size=4),
    caller=st.sampled_from([ALICE, BOB, None]),
    action=st.sampled_from(["s3:getobject", "s3:putobject", "s3:getobjectversion"]),
    key=st.sampled_from(["a", "ab", "a/b", "b", "[a]", "a\n"]),
    context=contexts,
)
@example(
    rows=[
        {"Effect": "Allow", "NotPrincipal": "*", "Action": "*", "Resource": "arn:aws:s3:::buk/*"}
    ],
    caller=None,
    action="s3:getobject",
    key="a",
    context={},
)
def test_policy_matches_the_naive_evaluator(
    rows: list[dict[str, Any]], caller: str | None, action: str, key: str, context: dict[str, str]
) -> None:
    """Covers Deny over Allow, negated elements, and absent keys under each operator."""
    document = {"Version": "2012-10-17", "Statement": rows}
    policy = parse_bucket_policy(json.dumps(document).encode(), BUCKET)
    names = frozenset() if caller is None else frozenset({caller, NUMBERS[caller]})

    deciding = policy.deciding_statement(PolicyRequest(names, action, f"{BUCKET}/{key}", context))
    effect = deciding and deciding.effect

    expected = naive(document, caller, action, f"{BUCKET}/{key}", context)
    assert (None if effect is None else effect.value) == expected
    if caller is None and effect is Effect.ALLOW and "Condition" not in str(rows):
        assert policy.is_public, "a policy that allows anonymous access is public"


@given(
    pattern=st.text(alphabet="ab*?.[\n", max_size=9), text=st.text(alphabet="ab.[\n", max_size=9)
)
def test_pattern_matches_the_naive_matcher(pattern: str, text: str) -> None:
    """The reference is an exhaustive search."""
    assert Pattern(pattern).matches(text) is fits(pattern, text)


def test_many_wildcards_do_not_backtrack() -> None:
    """A backtracking matcher would take exponential time on this input."""
    assert not Pattern("*a" * 500 + "b").matches("a" * 1024)
