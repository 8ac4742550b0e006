"""`sos demo` shows real usage figures only."""

import time

import boto3

from sos.admin.client import perform
from sos.admin.operations.usage import SHOW_USAGE, UsageQuery
from sos.net.address import Address
from tests.support.cluster.objects import until
from tests.support.demo import running_demo

BODY = bytes(100_000)


def test_demo_has_no_past_and_records_the_traffic_of_every_node():
    started_s = time.time()
    with running_demo() as demo:
        access_key, secret_key = demo.keys
        admin = Address(host="127.0.0.1", port=demo.admin_port)

        def usage(period):
            return perform(admin, secret_key, SHOW_USAGE, UsageQuery(period)).reply

        assert usage("year").totals.received_bytes == 0
        for number in range(3):
            s3 = boto3.client(
                "s3",
                endpoint_url=f"http://127.0.0.1:{demo.s3_port + number}",
                region_name="us-east-1",
                aws_access_key_id=access_key,
                aws_secret_access_key=secret_key,
            )
            s3.create_bucket(Bucket=f"bucket-{number}")
            s3.put_object(Bucket=f"bucket-{number}", Key="key", Body=BODY)
        until(lambda: usage("hour").totals.requests == 6, "the requests are recorded", 30)

        for period in ("hour", "day", "month", "year"):
            report = usage(period)
            assert report.totals.received_bytes == 3 * len(BODY)
            earlier_steps = int(started_s - report.start_s) // report.step_s
            for column in (report.requests_per_s, report.usable_bytes):
                assert set(column[:earlier_steps]) == {None}
