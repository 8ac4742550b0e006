"""`sos bucket expiry` writes all rules back, so it must read them exactly as the server does."""

import pytest

from sos.base.errors import SosError
from sos.cli.buckets.lifecycle_reply import rules_in
from sos.s3.documents.lifecycle import parse_lifecycle
from sos.shared.lifecycle_document import render_lifecycle
from sos.tools.transfer.s3_replies import Reply

TAGS = "<Tag><Key>z</Key><Value/></Tag><Tag><Key>a</Key><Value>é b</Value></Tag>"
SIZES = "<ObjectSizeGreaterThan>0</ObjectSizeGreaterThan><ObjectSizeLessThan>9</ObjectSizeLessThan>"
DAYS = "<Expiration><Days>3</Days></Expiration>"
FILTERS = [
    "",
    "<Prefix/>",
    "<Prefix> a/</Prefix>",
    "<Filter/>",
    "<Filter><Prefix/></Filter>",
    "<Filter><Prefix>b/</Prefix></Filter>",
    "<Filter><ObjectSizeLessThan>9</ObjectSizeLessThan></Filter>",
    f"<Filter><And><Prefix>c</Prefix>{TAGS}{SIZES}</And></Filter>",
]
ACTIONS = [
    "<Expiration><Date>2099-01-01T00:00:00Z</Date></Expiration>",
    "<Expiration><ExpiredObjectDeleteMarker>false</ExpiredObjectDeleteMarker></Expiration>",
    "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
    "<NoncurrentVersionExpiration><NoncurrentDays>2</NoncurrentDays></NoncurrentVersionExpiration>",
    "<NoncurrentVersionExpiration><NewerNoncurrentVersions>4</NewerNoncurrentVersions>"
    "</NoncurrentVersionExpiration>",
    "<AbortIncompleteMultipartUpload><DaysAfterInitiation>5</DaysAfterInitiation>"
    "</AbortIncompleteMultipartUpload>",
]


def document(*contents):
    rules = "".join(f"<Rule><Status>Enabled</Status>{content}</Rule>" for content in contents)
    return f"<LifecycleConfiguration>{rules}</LifecycleConfiguration>".encode()


def read(body):
    return rules_in(Reply(status=200, headers={}, raw_headers=(), body=body))


def test_command_reads_the_rules_that_the_server_has_stored():
    contents = [*(one + DAYS for one in FILTERS), *(f"<Filter/>{one}" for one in ACTIONS)]
    stored = parse_lifecycle(document(*contents), minio_compat=True)

    assert list(read(render_lifecycle(stored)).values()) == list(stored)


@pytest.mark.parametrize(
    ("contents", "cause"),
    [
        (["<ID>a</ID><Transition><Days>1</Days></Transition>"], "does not support <Transition>"),
        ([DAYS], "no ID"),
        ([f"<ID>a</ID>{DAYS}"] * 2, "no ID"),
        (["<ID>a</ID><Expiration><Date>soon</Date></Expiration>"], "not valid"),
    ],
)
def test_rules_of_another_store_that_would_be_lost_are_refused(contents, cause):
    with pytest.raises(SosError, match=cause):
        read(document(*contents))
