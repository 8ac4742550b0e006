"""Copies of multipart objects in every form that shares bytes, and what a client sees of them."""

from itertools import pairwise

from botocore.exceptions import ClientError

from sos.base.limits import MIB
from tests.support.cluster.objects import content

PART = 5 * MIB
PARTS = [content("first", PART), content("second", PART + 1), content("third", PART), b"tail"]
DATA = b"".join(PARTS)
SINGLE = content("single", PART + 7)
ENDS = [0, PART, 2 * PART + 1, 3 * PART + 1, len(DATA)]
_ATTRIBUTES = ["ETag", "Checksum", "ObjectParts", "ObjectSize"]


class Upload:
    """A multipart upload. ``options`` go to CreateMultipartUpload."""

    def __init__(self, s3, bucket, key, **options):
        self._s3 = s3
        self.where = {"Bucket": bucket, "Key": key}
        self.where["UploadId"] = s3.create_multipart_upload(**self.where, **options)["UploadId"]
        self._algorithm = options.get("ChecksumAlgorithm")
        self.listed = {}

    def send(self, number, body, **options):
        if self._algorithm:
            options["ChecksumAlgorithm"] = self._algorithm
        self._list(
            number, self._s3.upload_part(**self.where, PartNumber=number, Body=body, **options)
        )

    def copy(self, number, source, span=None, **options):
        """``source`` is "bucket/key", and ``span`` is ``(start, stop)``."""
        if span is not None:
            options["CopySourceRange"] = f"bytes={span[0]}-{span[1] - 1}"
        reply = self._s3.upload_part_copy(
            **self.where, PartNumber=number, CopySource=source, **options
        )
        self._list(number, reply["CopyPartResult"])

    def complete(self, *numbers, **options):
        parts = [self.listed[number] for number in numbers or sorted(self.listed)]
        return self._s3.complete_multipart_upload(
            **self.where, MultipartUpload={"Parts": parts}, **options
        )

    def _list(self, number, reply):
        names = ["ETag", f"Checksum{self._algorithm}"] if self._algorithm else ["ETag"]
        self.listed[number] = {"PartNumber": number} | {name: reply[name] for name in names}


def put_source(s3, bucket, key="source", **options):
    upload = Upload(s3, bucket, key, **options)
    for number, body in enumerate(PARTS, 1):
        upload.send(number, body)
    upload.complete()


def copy_ranges(s3, bucket, key, ranges, **options):
    """Make an object of ``ranges``, each of which is a key of ``bucket`` and a span or None."""
    upload = Upload(s3, bucket, key, **options)
    for number, (source, span) in enumerate(ranges, 1):
        upload.copy(number, f"{bucket}/{source}", span)
    upload.complete()


def put_sources(s3, bucket):
    s3.create_bucket(Bucket=bucket)
    put_source(s3, bucket, ChecksumAlgorithm="CRC32")
    s3.put_object(Bucket=bucket, Key="single", Body=SINGLE)


def make_copies(s3, bucket):
    """Copy the objects of ``put_sources``, and return the bytes that each new key must have."""
    by_part = [("source", span) for span in pairwise(ENDS)]
    across = [("source", span) for span in pairwise([0, 7 * MIB, 13 * MIB, len(DATA)])]
    across[-1] = ("source", (12 * MIB, len(DATA)))  # Three fifths of the third part.
    copy_ranges(s3, bucket, "by-part", by_part)
    copy_ranges(s3, bucket, "composite", by_part, ChecksumAlgorithm="SHA256")
    copy_ranges(s3, bucket, "one-range", [("source", None)], ChecksumAlgorithm="CRC32")
    copy_ranges(
        s3, bucket, "across", across, ChecksumAlgorithm="CRC32C", ChecksumType="FULL_OBJECT"
    )
    copy_ranges(s3, bucket, "across-again", [("across", (MIB, 12 * MIB))])
    copy_ranges(s3, bucket, "twice", [("single", None), ("single", None)])
    for key, source, options in (
        ("whole", "source", {}),
        ("whole-again", "whole", {}),
        ("whole-sha1", "composite", {"ChecksumAlgorithm": "SHA1"}),
        ("whole-across", "across", {}),
    ):
        s3.copy_object(Bucket=bucket, Key=key, CopySource=f"{bucket}/{source}", **options)
    copy_ranges(s3, bucket, "of-whole", [("whole", None)])
    joined = DATA[: 13 * MIB] + DATA[12 * MIB :]
    same = ("by-part", "composite", "one-range", "whole", "whole-again", "whole-sha1", "of-whole")
    return dict.fromkeys(same, DATA) | {
        "across": joined,
        "across-again": DATA[MIB : 12 * MIB],
        "twice": SINGLE * 2,
        "whole-across": joined,
    }


def describe(s3, bucket, key):
    """Return the digests and the parts that a client can see."""
    where = {"Bucket": bucket, "Key": key}
    seen = [s3.get_object_attributes(**where, ObjectAttributes=_ATTRIBUTES)]
    for options in ({}, {"PartNumber": 1}, {"PartNumber": 2}):
        try:
            seen.append(s3.head_object(**where, ChecksumMode="ENABLED", **options))
        except ClientError as error:
            seen.append(error.response["Error"])
    varying = ("ResponseMetadata", "LastModified", "VersionId")
    return [{name: reply[name] for name in reply if name not in varying} for reply in seen]


def describe_all(s3, bucket, expected):
    """Assert that each key has its bytes, and return what ``describe`` says about them."""
    for key, body in expected.items():
        is_equal = s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body
        assert is_equal, key
    return {key: describe(s3, bucket, key) for key in expected}
