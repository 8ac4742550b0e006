"""The wire protocol of STS and IAM: routing, signatures, bad requests and metrics."""

from contextlib import closing
from http.client import HTTPConnection
from xml.etree import ElementTree as ET

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY
from tests.support.cluster.operator import error_code, http_status

FORM = {"Content-Type": "application/x-www-form-urlencoded"}
WHO = "Version=2011-06-15&Action=GetCallerIdentity"
ASSUME = "Version=2011-06-15&Action=AssumeRole"


def signed(node, body, *, method="POST", path="/", service="sts", headers=FORM):
    request = AWSRequest(method, node.endpoint + path, headers, body.encode("latin-1"))
    SigV4Auth(Credentials(ROOT_ACCESS_KEY, ROOT_SECRET_KEY), service, "").add_auth(request)
    return dict(request.headers)


def send(node, body, headers, *, method="POST", path="/"):
    """Return the status, and the code of an ``ErrorResponse`` or else the root element."""
    with closing(HTTPConnection("127.0.0.1", node.s3_port, timeout=60)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        root = ET.fromstring(response.read())
    return response.status, root.findtext("{*}Error/{*}Code") or root.tag.rpartition("}")[2]


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/", WHO),
        ("POST", f"/?{WHO}", ""),
        ("GET", f"/?{WHO}", ""),
        ("POST", f"/?{WHO}", WHO),
    ],
)
def test_parameters_come_in_the_form_or_the_query(node, method, path, body):
    headers = signed(node, body, method=method, path=path)
    assert send(node, body, headers, method=method, path=path) == (200, "GetCallerIdentityResponse")


@pytest.mark.parametrize(
    "body",
    [
        "",
        "Version=2011-06-15",
        f"{WHO}&Action=AssumeRole",
        f"{WHO}&%3C%00=1",
        f"{WHO}&\xff",
        f"{WHO}&%zz",
        pytest.param(WHO + "&" * 600, id="many"),
        f"{ASSUME}&policy=x",
        f"{ASSUME}&PolicyArns.member.2.arn=x",
        f"{ASSUME}&PolicyArns=x",
        f"{ASSUME}&Tags.member.1.Value=x",
        f"{ASSUME}&DurationSeconds=soon",
    ],
)
def test_malformed_form_is_refused(node, body):
    assert send(node, body, signed(node, body)) == (400, "ValidationError")


def test_null_is_not_an_absent_policy(node):
    body = f"{ASSUME}&Policy=null"
    assert send(node, body, signed(node, body)) == (400, "MalformedPolicyDocument")


def test_large_body_is_refused_before_it_ends(node):
    assert send(node, None, FORM | {"Content-Length": str(10**9)}) == (400, "ValidationError")
    chunk = "10001\r\n" + "a" * 0x10001
    assert send(node, chunk, FORM | {"Transfer-Encoding": "chunked"}) == (400, "ValidationError")


def test_signature_must_cover_the_service_and_the_form(node, sts):
    assert send(node, WHO, FORM) == (403, "MissingAuthenticationToken")
    assert send(node, WHO, signed(node, WHO, service="s3")) == (400, "IncompleteSignature")
    assert send(node, ASSUME, signed(node, WHO)) == (403, "SignatureDoesNotMatch")
    loose = signed(node, WHO, headers=FORM | {"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD"})
    assert send(node, WHO, loose) == (403, "SignatureDoesNotMatch")
    assert http_status(sts.generate_presigned_url("get_session_token", HttpMethod="GET")) == 403


def test_other_posts_stay_with_s3(node):
    assert send(node, "", {}) == (405, "Error")
    assert send(node, WHO, FORM, path="/bucket") == (412, "Error")


def test_unknown_actions_are_not_implemented_and_share_a_label(shared_cluster, node, iam, sts):
    sts.get_caller_identity()
    assert error_code(sts.get_federation_token, Name="someone") == "NotImplemented"
    assert error_code(iam.list_saml_providers) == "NotImplemented"
    for body in ("Version=2010-05-08&Action=RotateTokenSeal", "Version=2010-03-31&Action=Publish"):
        assert send(node, body, signed(node, body, service="iam")) == (501, "NotImplemented")

    def are_reported():
        texts = (node.admin("/metrics")[1], node.log_path.read_text())
        labels = ("sts:GetCallerIdentity", "sts:Unsupported", "iam:Unsupported")
        return all(f'"{label}"' in text for label in labels for text in texts)

    shared_cluster.wait(are_reported, "the labels in the metrics and the log")
    assert "GetFederationToken" not in node.admin("/metrics")[1]
