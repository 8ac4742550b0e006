"""The page that shows the delivery to each webhook."""

from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.cluster.webhooks import DEADLINE_S, Receiver, notify


def test_page_follows_a_webhook_from_failure_to_recovery(page, s3, bucket):
    visit(page, "/buckets")
    page.get_by_role("link", name="Webhooks").click()
    expect(page.get_by_text("No webhooks yet")).to_be_visible()
    row = page.get_by_role("row").filter(has_text="indexer")

    with Receiver(503) as receiver:
        page.get_by_role("button", name="Add webhook").click()
        for label, text in (("Name", "indexer"), ("URL", receiver.url), ("Bearer token", "abc")):
            page.get_by_label(label, exact=True).fill(text)
        page.get_by_role("button", name="Save").click()
        secret = page.get_by_label("Signing secret").input_value()
        page.get_by_role("button", name="Done").click()
        expect(row).to_contain_text("Unused")
        events = ["s3:ObjectCreated:*", "s3:ObjectAccessed:*"]
        notify(s3, bucket, "indexer", QueueArn="arn:minio:sqs::indexer:webhook", Events=events)
        s3.put_object(Bucket=bucket, Key="a", Body=b"a")
        expect(row).to_contain_text("FailingHTTP 503", timeout=DEADLINE_S * 1000)
        page.set_viewport_size(PHONE)
        assert not overflows_sideways(page)

        receiver.answer = 422
        for text in ("Up to date", "Skipped 1 rejected event", "Never fires", "a bearer token"):
            expect(row).to_contain_text(text, timeout=DEADLINE_S * 1000)
        assert receiver.requests[0].headers["authorization"] == "Bearer abc"
        assert receiver.requests[0].is_signed_with(secret)
