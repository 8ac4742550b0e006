"""Access control through boto3: policies, ACLs, ownership controls, Block Public Access and
anonymous requests.
"""

import json
from functools import partial
from typing import Any

import pytest

from tests.support.s3.boto3_calls import refused
from tests.support.s3.bucket_settings import ENFORCED, WRITER, policy
from tests.support.s3.compat_site import Site, anonymous
from tests.support.s3.raw_client import crc32_base64

ALL_USERS = "http://acs.amazonaws.com/groups/global/AllUsers"


# --- policies -------------------------------------------------------------------------------------
def test_policy_makes_a_bucket_public(site: Site, s3: Any, bucket: str) -> None:
    """Public access needs a policy and no public access block. Undoing either step revokes it.

    Consoles and Terraform take the same two steps.
    """
    s3.put_object(Bucket=bucket, Key="k", Body=b"for all")
    assert refused(lambda: s3.get_bucket_policy(Bucket=bucket))[:2] == ("NoSuchBucketPolicy", 404)
    assert refused(lambda: s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket)))[:2] == (
        "AccessDenied",
        403,
    )
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket))

    assert json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"]) == json.loads(policy(bucket))
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"] == {"IsPublic": True}
    for method in ("GET", "HEAD"):
        response = anonymous(site, method, f"/{bucket}/k")
        assert (response.status, response.header("content-length")) == (200, "7")
    for method, path in (
        ("GET", f"/{bucket}/absent"),  # 404 requires s3:ListBucket
        ("GET", f"/{bucket}?list-type=2"),
        ("PUT", f"/{bucket}/new"),
        ("DELETE", f"/{bucket}/k"),
        ("GET", f"/{bucket}?policy"),
        ("DELETE", f"/{bucket}?policy"),
        ("GET", f"/{bucket}/k?acl"),
        ("GET", f"/{bucket}/k?versionId=null"),  # requires s3:GetObjectVersion
    ):
        assert anonymous(site, method, path).status == 403, (method, path)
    assert anonymous(site, "GET", f"/{bucket}/k?response-content-type=a/b").code == "InvalidRequest"

    s3.put_public_access_block(
        Bucket=bucket, PublicAccessBlockConfiguration={"RestrictPublicBuckets": True}
    )
    assert anonymous(site, "GET", f"/{bucket}/k").status == 403
    s3.delete_public_access_block(Bucket=bucket)
    assert anonymous(site, "GET", f"/{bucket}/k").status == 200
    s3.delete_bucket_policy(Bucket=bucket)
    s3.delete_bucket_policy(Bucket=bucket)
    assert anonymous(site, "GET", f"/{bucket}/k").status == 403


def test_anonymous_head_returns_the_region(site: Site, bucket: str) -> None:
    """s5cmd and other clients read the region from the 403 response to an anonymous HEAD.

    The response is the same if the bucket does not exist.
    """
    for name in (bucket, f"{bucket}-absent"):
        response = anonymous(site, "HEAD", f"/{name}")
        assert (response.status, response.header("x-amz-bucket-region")) == (403, "us-east-1")


def test_list_permission_reveals_missing_keys(site: Site, s3: Any, bucket: str) -> None:
    """A missing key gives 404 with s3:ListBucket and 403 without it (S3 API: GetObject).

    A condition can also restrict the prefix of a listing.
    """
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, "s3:GetObject", "s3:ListBucket"))
    assert anonymous(site, "GET", f"/{bucket}/absent").code == "NoSuchKey"
    assert anonymous(site, "GET", f"/{bucket}?list-type=2").status == 200
    below = {"StringLike": {"s3:prefix": "in/*"}}
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, "s3:ListBucket", Condition=below))
    assert anonymous(site, "GET", f"/{bucket}?prefix=in/a").status == 200
    for query in ("", "?prefix=out/", "?prefix=in"):
        assert anonymous(site, "GET", f"/{bucket}{query}").status == 403


def test_policy_allows_anonymous_uploads(site: Site, s3: Any, bucket: str) -> None:
    """Anonymous PUTs, batch deletes and forms are authorized per action and per key.

    Anonymous copies and multipart uploads are always denied.
    """
    s3.delete_public_access_block(Bucket=bucket)
    below = {"Resource": f"arn:aws:s3:::{bucket}/in/*"}
    s3.put_bucket_policy(
        Bucket=bucket, Policy=policy(bucket, "s3:PutObject", "s3:DeleteObject", **below)
    )
    assert anonymous(site, "PUT", f"/{bucket}/in/a", body=b"x").status == 200
    assert anonymous(site, "PUT", f"/{bucket}/out/a", body=b"x").status == 403
    for source in (f"{bucket}/in/a", f"{bucket}-absent/k", f"{bucket}/out/absent"):
        copied = anonymous(site, "PUT", f"/{bucket}/in/b", {"x-amz-copy-source": source})
        assert copied.status == 403
        assert b"Anonymous users cannot copy objects" in copied.body
    created = anonymous(site, "POST", f"/{bucket}/in/c?uploads")
    assert created.status == 403, "no policy allows an anonymous multipart upload"
    assert b"Anonymous users cannot initiate multipart uploads" in created.body
    for key, status in (("in/form", 204), ("out/form", 403)):
        form = (
            f'--x\r\nContent-Disposition: form-data; name="key"\r\n\r\n{key}\r\n'
            '--x\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\n'
            "body\r\n--x--\r\n"
        ).encode()
        kind = {"Content-Type": "multipart/form-data; boundary=x"}
        assert anonymous(site, "POST", f"/{bucket}", kind, form).status == status
    assert s3.get_object(Bucket=bucket, Key="in/form")["Body"].read() == b"body"
    s3.put_object(Bucket=bucket, Key="out/b")
    document = b"<Delete><Object><Key>in/a</Key></Object><Object><Key>out/b</Key></Object></Delete>"
    digest = {"x-amz-checksum-crc32": crc32_base64(document)}
    response = anonymous(site, "POST", f"/{bucket}?delete", digest, document)
    assert response.body.count(b"<Deleted><Key>in/a</Key>") == 1
    assert response.body.count(b"<Error><Key>out/b</Key><Code>AccessDenied</Code>") == 1
    keys = [one["Key"] for one in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    assert keys == ["in/form", "out/b"]


def test_the_owner_can_be_denied_but_not_locked_out(s3: Any, bucket: str) -> None:
    """An explicit Deny applies to the owner too, but the owner can still manage the policy."""
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, "s3:*", Effect="Deny"))
    for call in (
        lambda: s3.put_object(Bucket=bucket, Key="k"),
        lambda: s3.list_objects_v2(Bucket=bucket),
        lambda: s3.delete_bucket(Bucket=bucket),
        lambda: s3.put_public_access_block(
            Bucket=bucket, PublicAccessBlockConfiguration={"BlockPublicAcls": True}
        ),
    ):
        assert refused(call)[0] == "AccessDenied"
    assert "Deny" in s3.get_bucket_policy(Bucket=bucket)["Policy"]
    s3.delete_bucket_policy(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="k")


def test_policy_conditions_match_request_properties(site: Site, s3: Any, bucket: str) -> None:
    """Conditions can test the Referer, user agent, source address and time.

    Public sites use such conditions to prevent hotlinking.
    """
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.delete_public_access_block(Bucket=bucket)
    for condition, met, other in (
        (
            {"StringLike": {"aws:Referer": "https://example.org/*"}},
            {"Referer": "https://example.org/"},
            {},
        ),
        ({"StringEquals": {"aws:UserAgent": "me"}}, {"User-Agent": "me"}, {"User-Agent": "you"}),
        ({"IpAddress": {"aws:SourceIp": ["127.0.0.0/8", "::1/128"]}}, {}, None),
        ({"NotIpAddress": {"aws:SourceIp": ["127.0.0.0/8", "::1/128"]}}, None, {}),
        ({"DateGreaterThan": {"aws:CurrentTime": "2020-01-01T00:00:00Z"}}, {}, None),
    ):
        s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, Condition=condition))
        if met is not None:
            assert anonymous(site, "GET", f"/{bucket}/k", met).status == 200, condition
        if other is not None:
            assert anonymous(site, "GET", f"/{bucket}/k", other).status == 403, condition


def test_policy_conditions_match_tags(site: Site, s3: Any, bucket: str) -> None:
    """Conditions can test an object's tags, and the tags in a request's header or document.

    Source: S3 User Guide, "Tagging and access control policies".
    """
    s3.delete_public_access_block(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="open", Body=b"x", Tagging="level=public")
    s3.put_object(Bucket=bucket, Key="closed", Body=b"x")
    has_tag = {"StringEquals": {"s3:ExistingObjectTag/level": "public"}}
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(bucket, Condition=has_tag))
    assert [anonymous(site, "GET", f"/{bucket}/{key}").status for key in ("open", "closed")] == [
        200,
        403,
    ]
    s3.delete_object_tagging(Bucket=bucket, Key="open")
    assert anonymous(site, "GET", f"/{bucket}/open").status == 403

    brings = {"ForAllValues:StringEquals": {"s3:RequestObjectTagKeys": ["a", "b"]}}
    writes = policy(bucket, "s3:PutObject", "s3:PutObjectTagging", Condition=brings)
    s3.put_bucket_policy(Bucket=bucket, Policy=writes)
    for tags, status in (("a=1&b=2", 200), ("a=1&c=3", 403)):
        response = anonymous(site, "PUT", f"/{bucket}/new", {"x-amz-tagging": tags}, b"x")
        assert response.status == status, tags
        rows = "".join(
            f"<Tag><Key>{pair[0]}</Key><Value>{pair[2]}</Value></Tag>" for pair in tags.split("&")
        )
        document = f"<Tagging><TagSet>{rows}</TagSet></Tagging>".encode()
        assert (
            anonymous(site, "PUT", f"/{bucket}/closed?tagging", body=document).status == status
        ), tags


def test_policy_can_require_conditional_writes(s3: Any, bucket: str) -> None:
    """The policy denies a PUT without If-None-Match, even from the owner.

    Source: S3 User Guide, "Enforce conditional writes on Amazon S3 buckets".
    """
    unconditional = {
        "Null": {"s3:if-none-match": "true"},
        "Bool": {"s3:ObjectCreationOperation": "true"},
    }
    deny = policy(bucket, "s3:PutObject", Effect="Deny", Condition=unconditional)
    s3.put_bucket_policy(Bucket=bucket, Policy=deny)
    assert refused(lambda: s3.put_object(Bucket=bucket, Key="k"))[:2] == ("AccessDenied", 403)
    s3.put_object(Bucket=bucket, Key="k", IfNoneMatch="*")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]
    s3.upload_part(Bucket=bucket, Key="parts", UploadId=upload, PartNumber=1, Body=b"x")


def test_policy_can_require_tls(site: Site, s3: Any, bucket: str) -> None:
    """The common TLS-only policy denies requests over HTTP, but the owner can still delete it."""
    is_tls = site.url().startswith("https")
    insecure = {"Bool": {"aws:SecureTransport": "false"}}
    old = {"NumericLessThan": {"s3:TlsVersion": "1.2"}}
    for condition, is_denied in ((insecure, not is_tls), (old, False)):
        deny = policy(bucket, "s3:*", Effect="Deny", Condition=condition)
        s3.put_bucket_policy(Bucket=bucket, Policy=deny)
        if is_denied:
            assert refused(lambda: s3.put_object(Bucket=bucket, Key="k"))[0] == "AccessDenied"
        else:
            s3.put_object(Bucket=bucket, Key="k")
    s3.delete_bucket_policy(Bucket=bucket)


# --- ACLs, ownership, public access block ---------------------------------------------------------
def test_new_bucket_is_private_with_acls_disabled(s3: Any, bucket: str) -> None:
    """A new bucket has the AWS defaults of 2023: BucketOwnerEnforced and all public access blocked.

    Only ACLs that grant the owner full control and nothing else are accepted.
    """
    assert s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"] == ENFORCED
    block = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert set(block.values()) == {True}
    assert len(block) == 4
    (grant,) = s3.get_bucket_acl(Bucket=bucket)["Grants"]
    assert grant["Permission"] == "FULL_CONTROL"
    for acl in ("private", "bucket-owner-full-control"):
        s3.put_bucket_acl(Bucket=bucket, ACL=acl)
        s3.put_object(Bucket=bucket, Key="k", ACL=acl)
        s3.put_object_acl(Bucket=bucket, Key="k", ACL=acl)
    for call in (
        lambda: s3.put_bucket_acl(Bucket=bucket, ACL="public-read"),
        lambda: s3.put_object(Bucket=bucket, Key="k", ACL="public-read"),
        lambda: s3.put_object(Bucket=bucket, Key="k", ACL="public-read", Body=b"x" * 20_000),
        lambda: s3.put_object_acl(Bucket=bucket, Key="k", ACL="bucket-owner-read"),
        lambda: s3.create_multipart_upload(Bucket=bucket, Key="k", ACL="public-read"),
        lambda: s3.copy_object(
            Bucket=bucket, Key="c", CopySource=f"{bucket}/k", ACL="authenticated-read"
        ),
    ):
        assert refused(call)[:2] == ("AccessControlListNotSupported", 400)
    cases: tuple[tuple[dict[str, str], str], ...] = (
        ({}, "InvalidBucketAclWithBlockPublicAccessError"),
        ({"ObjectOwnership": "BucketOwnerEnforced"}, "InvalidBucketAclWithObjectOwnership"),
    )
    for more, code in cases:
        name = f"{bucket}-x"
        create = partial(s3.create_bucket, Bucket=name, ACL="public-read", **more)
        assert refused(create)[:2] == (code, 400)


def test_public_objects_by_acl(site: Site, s3: Any, bucket: str) -> None:
    """The test sets ownership controls, the public access block and ACLs in Terraform's order, and
    then reverts them.
    """
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=WRITER)

    def put_public() -> None:
        s3.put_object(Bucket=bucket, Key="k", ACL="public-read")

    assert refused(put_public)[:2] == ("AccessDenied", 403)
    s3.put_public_access_block(
        Bucket=bucket, PublicAccessBlockConfiguration={"BlockPublicPolicy": True}
    )
    s3.put_object(Bucket=bucket, Key="open", Body=b"x", ACL="public-read")
    s3.put_object(Bucket=bucket, Key="closed", Body=b"x")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="parts", ACL="public-read")["UploadId"]
    part = s3.upload_part(Bucket=bucket, Key="parts", UploadId=upload, PartNumber=1, Body=b"p")
    s3.complete_multipart_upload(
        Bucket=bucket,
        Key="parts",
        UploadId=upload,
        MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]},
    )
    # A copy does not inherit the source's ACL.
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/open")
    statuses = {
        key: anonymous(site, "GET", f"/{bucket}/{key}").status
        for key in ("open", "closed", "parts", "copy")
    }
    assert statuses == {"open": 200, "closed": 403, "parts": 200, "copy": 403}

    owner = f"id={s3.get_bucket_acl(Bucket=bucket)['Owner']['ID']}"
    everybody = f'uri="{ALL_USERS}"'
    s3.put_object_acl(Bucket=bucket, Key="closed", GrantRead=everybody, GrantFullControl=owner)
    assert anonymous(site, "GET", f"/{bucket}/closed").status == 200
    acl = s3.get_object_acl(Bucket=bucket, Key="closed")
    given = {(one["Grantee"].get("URI"), one["Permission"]) for one in acl["Grants"]}
    assert given == {(None, "FULL_CONTROL"), (ALL_USERS, "READ")}
    wanted = {
        "Owner": acl["Owner"],
        "Grants": [one for one in acl["Grants"] if "ID" in one["Grantee"]],
    }
    s3.put_object_acl(Bucket=bucket, Key="closed", AccessControlPolicy=wanted)
    assert anonymous(site, "GET", f"/{bucket}/closed").status == 403

    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert anonymous(site, "GET", f"/{bucket}").status == 200
    assert anonymous(site, "GET", f"/{bucket}/absent").code == "NoSuchKey", (
        "list permission reveals missing keys"
    )
    assert anonymous(site, "PUT", f"/{bucket}/new").status == 403

    def enforce() -> None:
        s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ENFORCED)

    assert refused(enforce)[0] == "InvalidBucketAclWithObjectOwnership"
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    enforce()
    assert anonymous(site, "GET", f"/{bucket}/open").status == 403
    assert len(s3.get_object_acl(Bucket=bucket, Key="open")["Grants"]) == 1


def test_grant_headers_set_individual_permissions(site: Site, s3: Any, bucket: str) -> None:
    """Grant headers define the whole ACL. The owner keeps access even without a grant."""
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=WRITER)
    s3.delete_public_access_block(Bucket=bucket)
    everybody = f"uri={ALL_USERS}"
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", GrantRead=everybody, GrantReadACP=everybody)
    s3.put_bucket_acl(Bucket=bucket, GrantWrite=everybody)

    for found, permissions in (
        (s3.get_object_acl(Bucket=bucket, Key="k"), ["READ", "READ_ACP"]),
        (s3.get_bucket_acl(Bucket=bucket), ["WRITE"]),
    ):
        grants = [(one["Grantee"]["URI"], one["Permission"]) for one in found["Grants"]]
        assert grants == [(ALL_USERS, permission) for permission in permissions]
    assert anonymous(site, "GET", f"/{bucket}/k").status == 200
    assert anonymous(site, "GET", f"/{bucket}/k?acl").status == 200
    assert anonymous(site, "PUT", f"/{bucket}/k?acl", {"x-amz-acl": "private"}).status == 403
    assert anonymous(site, "GET", f"/{bucket}").status == 403
    assert (
        anonymous(site, "PUT", f"/{bucket}/new", {"x-amz-acl": "public-read"}, b"n").status == 200
    )
    assert anonymous(site, "GET", f"/{bucket}/new").body == b"n"
    assert anonymous(site, "DELETE", f"/{bucket}/new").status == 204
    assert s3.get_object(Bucket=bucket, Key="k")["Body"].read() == b"x"
    nobody = "0c" * 32
    for call in (
        lambda: s3.put_object(Bucket=bucket, Key="k", GrantRead=f"id={nobody}"),
        lambda: s3.put_object_acl(Bucket=bucket, Key="k", GrantRead=f"id={nobody}"),
        lambda: s3.put_bucket_acl(Bucket=bucket, GrantRead=f"id={nobody}"),
        lambda: s3.create_bucket(Bucket=f"{bucket}-x", GrantRead=f"id={nobody}"),
    ):
        assert refused(call)[:2] == ("InvalidArgument", 400)


def test_deleting_access_settings_enables_public_acls(s3: Any, bucket: str) -> None:
    """GET of deleted ownership controls or a deleted public access block returns 404.

    As in AWS, ACLs are then enabled and nothing is blocked.
    """
    s3.delete_bucket_ownership_controls(Bucket=bucket)
    s3.delete_public_access_block(Bucket=bucket)
    for call, code in (
        (s3.get_bucket_ownership_controls, "OwnershipControlsNotFoundError"),
        (s3.get_public_access_block, "NoSuchPublicAccessBlockConfiguration"),
    ):
        assert refused(partial(call, Bucket=bucket))[:2] == (code, 404)
    s3.put_object(Bucket=bucket, Key="k", ACL="public-read")


@pytest.mark.parametrize(
    ("document", "status", "code"),
    [
        ("", 400, "MissingSecurityHeader"),
        ("<AccessControlPolicy>", 400, "MalformedACLError"),
        ("<AccessControlPolicy/>", 400, "MalformedACLError"),
        ("{owner}<Grant/>{end}", 400, "MalformedACLError"),
        ("{owner}{full}{end}", 200, ""),
        ("<AccessControlPolicy><AccessControlList>{end}", 400, "MalformedACLError"),
        ("{owner}{full}{nobody}{end}", 400, "InvalidArgument"),
        ("{owner}{full}{email}{end}", 405, "MethodNotAllowed"),
    ],
)
def test_acl_documents_are_validated(
    site: Site, s3: Any, bucket: str, document: str, status: int, code: str
) -> None:
    """With BucketOwnerEnforced, only a well-formed ACL for the owner alone is accepted."""
    owner = s3.get_bucket_acl(Bucket=bucket)["Owner"]["ID"]

    def grant(kind: str, grantee: str) -> str:
        schema = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"'
        who = f'<Grantee {schema} xsi:type="{kind}">{grantee}</Grantee>'
        return f"<Grant>{who}<Permission>FULL_CONTROL</Permission></Grant>"

    body = document.format(
        owner=f"<AccessControlPolicy><Owner><ID>{owner}</ID></Owner><AccessControlList>",
        full=grant("CanonicalUser", f"<ID>{owner}</ID>"),
        nobody=grant("CanonicalUser", "<ID>nobody</ID>"),
        email=grant("AmazonCustomerByEmail", "<EmailAddress>a@example.org</EmailAddress>"),
        end="</AccessControlList></AccessControlPolicy>",
    )
    with site.client() as client:
        response = client.request("PUT", f"/{bucket}", query=[("acl", "")], body=body.encode())
    assert (response.status, response.code if code else "") == (status, code)
