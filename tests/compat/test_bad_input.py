"""Bad input gets the documented response, stores nothing, and leaves the connection usable."""

import re
from pathlib import Path

import pytest

from tests.support.s3.bad_input import CONTENT, GROUPS, KEY, Case, Context
from tests.support.s3.compat_site import Site

CASES = [
    pytest.param(case, id=f"{group.topic}-{case.name}") for group in GROUPS for case in group.cases
]


@pytest.fixture(scope="module")
def prepared(site: Site) -> str:
    """A bucket that holds one object."""
    bucket = site.new_bucket()
    with site.client() as client:
        assert client.request("PUT", f"/{bucket}/{KEY}", body=CONTENT).status == 200
    return bucket


@pytest.mark.parametrize("case", CASES)
def test_bad_input_gets_the_documented_response(
    site: Site, prepared: str, case: Case, capfd: pytest.CaptureFixture[str]
) -> None:
    """Each case has the documented status, code and connection state, and logs nothing."""
    with site.client() as client:
        context = Context(client=client, bucket=prepared)
        if case.half_closes and client.tls is not None:
            # TLS has no half-close: the server sees the end of the connection and closes its side.
            with pytest.raises((EOFError, ConnectionResetError)):
                case.send(context)
            _assert_nothing_is_stored(site, prepared, case)
            assert capfd.readouterr().err == ""
            return

        response = case.send(context)

        assert (response.status, response.code) == (case.status, case.code or response.code)
        if case.element:
            assert [found.text for found in response.xml().iter("Code")] == [case.element]
        assert response.closes == case.closes
        if not case.closes:
            again = client.request("GET", context.url(KEY))
            assert (again.status, again.body) == (200, CONTENT)
    _assert_nothing_is_stored(site, prepared, case)
    assert capfd.readouterr().err == ""


def _assert_nothing_is_stored(site: Site, bucket: str, case: Case) -> None:
    """Assert that the key ``new`` does not exist, except after the case named "accepted"."""
    with site.client() as client:
        stored = client.request("GET", f"/{bucket}/new")
        assert stored.status == (200 if case.status == 200 and case.name == "accepted" else 404)
        client.request("DELETE", f"/{bucket}/new")


def test_documented_errors_are_the_tested_errors() -> None:
    """The manual's table of errors has the same statuses and codes as the cases."""
    page = (Path(__file__).parents[2] / "docs/reference/s3-compatibility.md").read_text()
    rows = re.findall(r"^\| (\d{3}) \| ([^|]+) \|", page.partition("\n## Errors")[2], re.MULTILINE)
    documented = {
        (int(status), code) for status, codes in rows for code in re.findall(r"\w+", codes)
    }
    tested = {(case.status, case.code) for group in GROUPS for case in group.cases if case.code}

    assert documented == tested
