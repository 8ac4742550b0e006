"""Every operation and request member of botocore's S3 model is implemented, refused or harmless.

botocore serializes each request, and the test sends it to an endpoint. A member counts as
implemented or refused if it changes the response or the stored state. The elements of request
documents have their own test.
"""

import base64
import copy
import datetime
import hashlib
import itertools
import json
import re
from pathlib import Path

import pytest
from botocore.loaders import Loader
from botocore.model import ServiceModel
from botocore.serialize import create_serializer

from tests.support.cluster.nodes import MASTER_KEY, ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.s3.endpoint import serve
from tests.support.s3.raw_client import Credentials, RawClient

DESCRIPTION = Loader().load_service_model("s3", "service-2")
MODEL = ServiceModel(DESCRIPTION)
SERIALIZER = create_serializer("rest-xml", include_validation=False)

# Members that SOS accepts and ignores, by their name on the wire, and the operations that do so.
HARMLESS = {
    "x-amz-request-payer": ".*",
    "x-amz-optional-object-attributes": "ListObject.*",
    "x-amz-object-annotation-directive": "CopyObject",
    "x-amz-server-side-encryption-bucket-key-enabled": "PutObject|CopyObject|CreateMultipartUpload",
    "x-amz-confirm-remove-self-bucket-access": "PutBucketPolicy",
    "x-amz-bucket-object-lock-token": "PutObjectLockConfiguration",
    "x-amz-skip-destination-validation": "PutBucketNotificationConfiguration",
    "Content-MD5": "Put(Bucket|Object)Acl",
    "x-amz-sdk-checksum-algorithm": "Put(Bucket|Object)Acl",
    "id": "(Get|Delete)Bucket.*Configuration",
    "continuation-token": "ListBucket.*Configurations",
}

TAGS = {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}}
RULES = {"Rules": [{"ID": "r", "Prefix": "", "Status": "Enabled", "Expiration": {"Days": 1}}]}
CORS_RULE = {"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
STATEMENT = {
    "Effect": "Deny",
    "Principal": "*",
    "Action": "s3:RestoreObject",
    "Resource": "arn:aws:s3:::*/*",
}
PART_ETAG = hashlib.md5(b"part").hexdigest()
PARTS = {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": PART_ETAG}]}}
CONFIGURATIONS = ("Analytics", "IntelligentTiering", "Inventory", "Metrics")


def retention(year):
    until = datetime.datetime(year, 1, 1, tzinfo=datetime.UTC)
    return {"Retention": {"Mode": "GOVERNANCE", "RetainUntilDate": until}}


# The operations that SOS answers, with valid arguments. It must refuse all others.
IMPLEMENTED = {
    **{
        name: {}
        for name in """
        AbortMultipartUpload CreateMultipartUpload DeleteBucket DeleteBucketCors
        DeleteBucketEncryption DeleteBucketLifecycle DeleteBucketOwnershipControls
        DeleteBucketPolicy DeleteBucketReplication DeleteBucketTagging DeleteBucketWebsite
        DeleteObject DeleteObjectTagging DeletePublicAccessBlock GetBucketAccelerateConfiguration
        GetBucketAcl GetBucketCors GetBucketEncryption GetBucketLifecycle
        GetBucketLifecycleConfiguration GetBucketLocation GetBucketLogging GetBucketNotification
        GetBucketNotificationConfiguration GetBucketOwnershipControls GetBucketPolicy
        GetBucketPolicyStatus GetBucketReplication GetBucketRequestPayment GetBucketTagging
        GetBucketVersioning GetBucketWebsite GetObject GetObjectAcl GetObjectLegalHold
        GetObjectLockConfiguration GetObjectRetention GetObjectTagging GetPublicAccessBlock
        HeadBucket HeadObject ListBuckets ListMultipartUploads ListObjects ListObjectsV2
        ListObjectVersions ListParts CreateBucket GetBucketAbac GetBucketDefaultStorageClass
        ListObjectAnnotations
        """.split()  # noqa: SIM905 - a list literal would take one line for each name
    },
    **{f"{v}Bucket{name}Configuration": {} for v in ("Get", "Delete") for name in CONFIGURATIONS},
    **{f"ListBucket{name}Configurations": {} for name in CONFIGURATIONS},
    "CompleteMultipartUpload": PARTS,
    "CopyObject": {"Key": "copy", "MetadataDirective": "REPLACE", "TaggingDirective": "REPLACE"},
    "DeleteObjects": {"Delete": {"Objects": [{"Key": "dir/k"}]}},
    "GetObjectAttributes": {"ObjectAttributes": ["ObjectParts"]},
    "PutBucketAccelerateConfiguration": {"AccelerateConfiguration": {"Status": "Suspended"}},
    "PutBucketAbac": {"AbacStatus": {"Status": "Disabled"}},
    "PutBucketDefaultStorageClass": {
        "DefaultStorageClassConfiguration": {"DefaultStorageClass": "STANDARD"}
    },
    "PutBucketAcl": {"ACL": "private"},
    "PutBucketWebsite": {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}},
    "PutBucketCors": {"CORSConfiguration": {"CORSRules": [CORS_RULE]}},
    "PutBucketEncryption": {
        "ServerSideEncryptionConfiguration": {
            "Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
        }
    },
    "PutBucketLifecycle": {"LifecycleConfiguration": RULES},
    "PutBucketLifecycleConfiguration": {"LifecycleConfiguration": RULES},
    "PutBucketLogging": {},
    "PutBucketNotification": {},
    "PutBucketNotificationConfiguration": {},
    "PutBucketOwnershipControls": {
        "OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    },
    "PutBucketPolicy": {"Policy": json.dumps({"Statement": [STATEMENT]})},
    "PutBucketRequestPayment": {"RequestPaymentConfiguration": {"Payer": "BucketOwner"}},
    "PutBucketTagging": TAGS,
    "PutBucketVersioning": {"VersioningConfiguration": {"Status": "Enabled"}},
    "PutObject": {"Body": b"new"},
    "PutObjectAcl": {"ACL": "private"},
    "PutObjectLegalHold": {"LegalHold": {"Status": "ON"}},
    "PutObjectLockConfiguration": {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}},
    "PutObjectRetention": retention(2099),
    "PutObjectTagging": TAGS,
    "PutPublicAccessBlock": {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}},
    "RenameObject": {"Key": "renamed", "RenameSource": "dir/k"},
    "UploadPart": {"Body": b"new"},
    "UploadPartCopy": {},
}
# Without this member ListDirectoryBuckets differs from ListBuckets only in its signing scope.
ARGUMENTS = {**IMPLEMENTED, "ListDirectoryBuckets": {"MaxDirectoryBuckets": 1}}
# WriteGetObjectResponse looks like a POST to a bucket that is not a form.
REFUSAL_STATUS = {"WriteGetObjectResponse": 412}
NOW = object()  # the time of sending, which is after the object was written
# Values for members on which an arbitrary value has no effect.
SAMPLES = {
    "Range": ["bytes=0-0"],
    "IfNoneMatch": ["*", "x"],
    "CopySourceIfNoneMatch": ["*"],
    "SourceIfNoneMatch": ["*"],
    "DestinationIfNoneMatch": ["*"],
    "ClientToken": ["not a token"],
    "ContentLength": [5 * 2**30 + 1],
    "Delimiter": ["/"],
}
# Additional arguments without which a member has no effect.
COMPANIONS = {
    "UploadIdMarker": {"KeyMarker": "a"},
    "BypassGovernanceRetention": retention(2097),
}
# Times, generated ids and the name of the bucket differ between two runs of one request.
VOLATILE = re.compile(
    r"walk-\d+|\d{4}-\d\d-\d\dT[\d:.]+Z|\w{3}, \d\d \w{3} \d{4} [\d:]+ GMT"
    r"|<(RequestId|HostId|UploadId|NextUploadIdMarker|VersionId)>[^<]*"
)
VOLATILE_HEADERS = {
    "x-amz-request-id",
    "x-amz-id-2",
    "x-sos-index",
    "x-amz-version-id",
}


def samples(name, shape):
    """Return the values to try for a member."""
    if name in SAMPLES:
        return SAMPLES[name]
    match shape.type_name:
        case "string":
            return shape.enum or ["x"]
        case "integer" | "long":
            return [0, 2]
        case "boolean":
            return [True]
        case "timestamp":
            return [datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC), NOW]
        case "list":
            return [[value] for value in samples("", shape.member)]
        case "map":
            return [{"x": "x"}]
        case "blob":
            return [b"x"]
    return [{}]


def visible(response):
    headers = [pair for pair in response.headers if pair[0].lower() not in VOLATILE_HEADERS]
    return response.status, VOLATILE.sub("", f"{headers} {response.body.decode()}")


class Walker:
    """Sends the operations of a model. Each write goes to a new bucket."""

    numbers = itertools.count(100_000)

    def __init__(self, client, model=MODEL):
        self.client = client
        self.model = model

    def send(self, name, arguments):
        operation = self.model.operation_model(name)
        shape = operation.input_shape
        required = {each: samples(each, shape.members[each])[0] for each in shape.required_members}
        given = {
            each: datetime.datetime.now(datetime.UTC) if value is NOW else value
            for each, value in arguments.items()
            if each in shape.members
        }
        request = SERIALIZER.serialize_to_request(required | given, operation)
        path, _, selectors = request["url_path"].partition("?")
        query = [tuple(pair.partition("=")[::2]) for pair in selectors.split("&") if pair]
        query += [(key, str(value)) for key, value in dict(request["query_string"]).items()]
        body = request["body"].encode() if isinstance(request["body"], str) else request["body"]
        digest = base64.b64encode(hashlib.md5(body).digest()).decode()
        headers = ({"Content-MD5": digest} if body else {}) | request["headers"]
        response = self.client.request(
            request["method"], path, query=query, headers=headers, body=body
        )
        if response.closes or "ContentLength" in given:
            self.client.close()
        return response

    def start_upload(self, place, created):
        """Upload one part, and return the arguments that name it."""
        upload_id = re.search(r"<UploadId>(\w+)", created.body.decode())[1]
        part = {"UploadId": upload_id, "PartNumber": 1}
        self.send("UploadPart", place | part | {"Body": b"part"})
        return part

    def prepare(self, name):
        """Create what the operation works on, and return the arguments that name it."""
        bucket = f"walk-{next(self.numbers)}"
        place = {"Bucket": bucket, "Key": "dir/k", "CopySource": f"{bucket}/dir/k"}
        if name == "CreateBucket":
            return place
        has_lock = re.search("Lock|Retention|LegalHold", name) is not None
        self.send("CreateBucket", place | {"ObjectLockEnabledForBucket": has_lock})
        if name == "DeleteBucket":
            return place
        stored = {"Body": b"old", "Metadata": {"m": "1"}, "Tagging": "t=1"}
        assert self.send("PutObject", place | stored).status == 200
        if has_lock:
            assert self.send("PutObjectRetention", place | retention(2098)).status == 200
        if name == "RenameObject":  # the date conditions need a destination
            assert self.send("PutObject", place | {"Key": "renamed"}).status == 200
        elif name == "GetObjectAttributes":
            self.store_in_parts(place)
        elif re.search("Upload|Part", name):
            place |= self.start_upload(place, self.send("CreateMultipartUpload", place))
        return place

    def store_in_parts(self, place):
        """Only an object with a composite checksum lists its parts."""
        created = self.send("CreateMultipartUpload", place | {"ChecksumAlgorithm": "MD5"})
        digest = {"ChecksumMD5": base64.b64encode(bytes.fromhex(PART_ETAG)).decode()}
        part = self.start_upload(place | digest, created)
        parts = {"Parts": [{"PartNumber": 1, "ETag": PART_ETAG, **digest}]}
        response = self.send("CompleteMultipartUpload", place | part | {"MultipartUpload": parts})
        assert response.status == 200

    def state(self, place):
        """Return the readable state of the bucket and the object."""
        place = {"Bucket": place["Bucket"], "Key": place["Key"], "ChecksumMode": "ENABLED"}
        reads = (
            "GetObject",
            "GetObjectTagging",
            "GetBucketOwnershipControls",
            "GetBucketVersioning",
        )
        return [visible(self.send(name, place)) for name in reads]

    def ignored_members(self, name):
        """Return the wire names of the members that have no effect on an operation."""
        operation = self.model.operation_model(name)
        is_read = operation.http["method"] in ("GET", "HEAD")
        shared = self.prepare(name) if is_read else None

        def outcome(extra):
            usual = (shared or self.prepare(name)) | IMPLEMENTED[name]
            arguments = usual | extra
            response = self.send(name, arguments)
            if is_read or response.status >= 400:
                return [visible(response)]
            if name == "CreateMultipartUpload":
                place = {"Bucket": arguments["Bucket"], "Key": arguments["Key"]}
                self.send(
                    "CompleteMultipartUpload", place | self.start_upload(place, response) | PARTS
                )
            return [visible(response), *self.state(usual)]

        plain = outcome({})
        status = plain[0][0]
        assert status < 300 or (status == 404 and name.startswith("Get")), plain[0]
        assert outcome({}) == plain, "two runs differ, so any member would seem to have an effect"
        ignored = set()
        for member, shape in operation.input_shape.members.items():
            if "location" not in shape.serialization:
                continue
            beside = COMPANIONS.get(member, {})
            without = outcome(beside) if beside else plain
            if all(outcome(beside | {member: each}) == without for each in samples(member, shape)):
                ignored.add(shape.serialization["name"])
        return {each for each in ignored if not re.fullmatch(HARMLESS.get(each, ""), name)}

    def refusals(self, name):
        """Return the statuses of an operation alone and with each of its members."""
        place = self.prepare(name)
        before = self.state(place)
        arguments = place | ARGUMENTS.get(name, {})
        statuses = {self.send(name, arguments).status}
        for member, shape in self.model.operation_model(name).input_shape.members.items():
            if "location" in shape.serialization and member != "ContentLength":
                extra = {member: samples(member, shape)[0]}
                statuses.add(self.send(name, extra | arguments).status)
        assert self.state(place) == before
        return statuses


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("node")) as node, node.client() as client:
        yield client


@pytest.fixture
def client_with_master_key(tmp_path, mode_flags):
    credentials = Credentials(access_key=ROOT_ACCESS_KEY, secret_key=ROOT_SECRET_KEY)
    environment = {"SOS_MASTER_KEY": MASTER_KEY}
    with Cluster(tmp_path, count=1, flags=mode_flags, environment=environment) as cluster:
        cluster.start()
        with RawClient("127.0.0.1", cluster.nodes[0].s3_port, credentials) as client:
            yield client


@pytest.mark.parametrize("name", sorted(IMPLEMENTED))
def test_no_member_of_an_implemented_operation_is_ignored(client, client_with_master_key, name):
    needs_key = name == "PutBucketEncryption"
    assert Walker(client_with_master_key if needs_key else client).ignored_members(name) == set()


@pytest.mark.parametrize("name", sorted(set(MODEL.operation_names) - set(IMPLEMENTED)))
def test_every_other_operation_is_refused(client, name):
    assert Walker(client).refusals(name) == {REFUSAL_STATUS.get(name, 501)}


def test_walk_finds_what_a_later_model_adds(client):
    later = copy.deepcopy(DESCRIPTION)
    for shape in ("GetObjectRequest", "PutObjectRequest"):
        later["shapes"][shape]["members"] |= {
            "NewHeader": {"shape": "Token", "location": "header", "locationName": "x-amz-new"},
            "NewQuery": {"shape": "Token", "location": "querystring", "locationName": "new"},
        }
    later["operations"]["PeekObject"] = later["operations"]["GetObject"]
    walker = Walker(client, ServiceModel(later))
    assert walker.ignored_members("GetObject") == {"x-amz-new", "new"}
    assert walker.ignored_members("PutObject") == {"x-amz-new", "new"}
    assert 200 in walker.refusals("PeekObject")


def test_harmless_members_are_documented():
    page = (Path(__file__).parents[3] / "docs/reference/s3-compatibility.md").read_text()
    section = page.partition("### Ignored request members")[2].partition("\n#")[0]
    first_column = " ".join(re.findall(r"^\| ([^|]+)", section, re.MULTILINE))
    assert set(re.findall(r"`([^`]+)`", first_column)) == set(HARMLESS)
