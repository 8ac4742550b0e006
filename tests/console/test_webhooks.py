"""The page that shows the delivery to each webhook."""

from playwright.sync_api import expect

from tests.support.browser import PHONE, overflows_sideways, visit
from tests.support.cluster.webhooks import DEADLINE_S, Receiver, notify


def test_page_follows_a_webhook_from_failure_to_recovery(page, admin, s3, bucket):
    visit(page, "/buckets")
    page.get_by_role("link", name="Webhooks").click()
    expect(page.get_by_text("No webhooks yet")).to_be_visible()
    row = page.get_by_role("row").filter(has_text="indexer")

    with Receiver(503) as receiver:
        admin("POST", "/webhooks", {"name": "indexer", "url": receiver.url})
        expect(row).to_contain_text("Unused")
        notify(s3, bucket, "indexer")
        s3.put_object(Bucket=bucket, Key="a", Body=b"a")
        expect(row).to_contain_text("FailingHTTP 503", timeout=DEADLINE_S * 1000)
        page.set_viewport_size(PHONE)
        assert not overflows_sideways(page)

        receiver.answer = 200
        expect(row).to_contain_text("Up to date", timeout=DEADLINE_S * 1000)
