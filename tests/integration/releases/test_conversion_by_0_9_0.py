"""A conversion that 0.9.0 began continues at feature level 21."""

import pytest

from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.releases import RELEASE_0_9_0, checkout
from tests.support.cluster.webhooks import Receiver
from tests.support.s3.conversion import Server
from tests.support.s3.start_inputs import fs_volume, write_files

pytestmark = pytest.mark.timeout(600)

RULES = "".join(
    "<QueueConfiguration><Queue>arn:minio:sqs::App:webhook</Queue>"
    f"<Event>s3:ObjectCreated:{name}</Event></QueueConfiguration>"
    for name in ("Put", "Post")
)


def test_interrupted_conversion_leaves_out_only_the_rule_that_needs_level_22(tmp_path):
    drive = fs_volume(tmp_path / "drive")
    document = f"<NotificationConfiguration>{RULES}</NotificationConfiguration>"
    write_files(drive, {".minio.sys/buckets/texts/notification.xml": document})
    server = Server(tmp_path, [drive])
    with Receiver() as receiver:
        variables = {
            "MINIO_NOTIFY_WEBHOOK_ENABLE_App": "on",
            "MINIO_NOTIFY_WEBHOOK_ENDPOINT_App": receiver.url,
            "SOS_ACCEPT_LOST_SETTINGS": "true",
        }
        server.tree = checkout(RELEASE_0_9_0, tmp_path)
        server.kill_at("convert.before_finish", **variables)

        server.tree = REPOSITORY
        with server.serving(**variables) as s3:
            rules = s3.get_bucket_notification_configuration(Bucket="texts")["QueueConfigurations"]
            assert [rule["Events"] for rule in rules] == [["s3:ObjectCreated:Put"]]
            assert "run `sos cluster raise-level`, and add the rule again" in server.log
