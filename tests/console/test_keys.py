"""The page that creates, limits, rotates and revokes access keys."""

from playwright.sync_api import expect

from tests.support.browser import visit
from tests.support.console.forms import MARKUP, fill_in, press
from tests.support.console.keys import new_key, take_shown_pair, write_outcome


def test_created_key_has_its_limits_and_its_secret_is_shown_once(page, node, admin, bucket):
    visit(page, "/keys")
    press(page, "Create key")
    page.get_by_label("Name", exact=True).fill(MARKUP)
    page.get_by_label("Write and purge").check()
    page.get_by_label("Buckets", exact=True).fill(bucket)
    fill_in(page, "Prefixes", f"in, out/\n{MARKUP}\n")
    page.get_by_label("Expires").select_option(label="In 1 day")
    press(page, "Create")
    keys = take_shown_pair(page)

    row = page.get_by_role("row").filter(has_text=keys[0])
    expect(row).to_contain_text(f"below in, out/, {MARKUP}")
    expect(row.locator("b")).to_have_text(MARKUP)
    expect(page.locator("main img")).to_have_count(0)
    (listed,) = [key for key in admin("GET", "/keys")["keys"] if key["access_key"] == keys[0]]
    assert (listed["access"], listed["is_expired"]) == ("write", False)
    assert write_outcome(node, keys, bucket, "in, out/a") == "ok"
    assert write_outcome(node, keys, bucket, "in/a") == "AccessDenied"
    values = page.evaluate("[...document.querySelectorAll('input')].map((input) => input.value)")
    stored = page.evaluate("JSON.stringify([localStorage, sessionStorage, location.href])")
    assert keys[1] not in f"{page.content()} {values} {stored} {page.context.cookies()}"


def test_likely_mistakes_in_limits_get_a_warning(page, bucket):
    visit(page, "/keys")
    press(page, "Create key")
    page.get_by_label("Buckets", exact=True).fill(f"{bucket}\nphtos")
    fill_in(page, "Prefixes", "a/*\nb/\nann")
    warnings = page.get_by_role("dialog").get_by_role("status").locator("p")
    expected = ["phtos does not exist", "a/* is not a wildcard", "ann also covers ann2/"]
    expect(warnings).to_contain_text(expected)
    expect(warnings).to_have_count(3)


def test_controls_that_a_key_may_not_use_give_the_reason(open_console, admin, bucket):
    page = open_console(new_key(admin, access="read"))
    visit(page, "/buckets")
    for name in ("Create bucket", f"Delete {bucket}"):
        control = page.get_by_role("button", name=name)
        expect(control).to_be_disabled()
        expect(control).to_have_accessible_description("This access key is read-only.")
    control.press("Enter")
    expect(page.get_by_role("alert")).to_have_text("This access key is read-only.")
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_key_is_created_in_the_chosen_account(page, admin):
    admin("POST", "/accounts", {"name": "sales"})
    visit(page, "/keys")
    press(page, "Create key")
    page.get_by_label("Account", exact=True).select_option("sales")
    page.get_by_label("Read only").check()
    page.get_by_label("All buckets").check()
    press(page, "Create")
    row = page.get_by_role("row").filter(has_text=take_shown_pair(page)[0])
    expect(row).to_contain_text("sales")
    expect(row).to_contain_text("Read only")
    expect(row).to_contain_text("list, read in all buckets")


def test_refused_limits_keep_the_form_and_create_nothing(page, admin):
    before = admin("GET", "/keys")
    visit(page, "/keys")
    press(page, "Create key")
    page.get_by_label("Buckets", exact=True).fill("Not_A_Bucket")
    press(page, "Create")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("Not_A_Bucket")
    expect(page.get_by_label("Buckets", exact=True)).to_have_value("Not_A_Bucket")
    assert admin("GET", "/keys") == before


def test_limited_key_keeps_its_secret_and_its_untouched_prefixes(page, node, admin, bucket):
    keys = new_key(admin, prefixes=["a\nb"])
    visit(page, "/keys")
    press(page, f"Limit {keys[0]}")
    expect(page.get_by_label("All buckets")).to_be_checked()
    page.get_by_label("Selected buckets").check()
    page.get_by_label("Buckets", exact=True).fill(bucket)
    press(page, "Save")
    expect(page.get_by_role("row").filter(has_text=keys[0])).to_contain_text(f"in {bucket}")
    assert write_outcome(node, keys, bucket, "a\nb") == "ok"
    assert write_outcome(node, keys, bucket, "a") == "AccessDenied"


def test_rotation_revokes_the_old_key_only_on_request(page, node, admin, bucket):
    first = new_key(admin)
    visit(page, "/keys")
    press(page, f"Rotate {first[0]}")
    press(page.get_by_role("dialog"), "Rotate")
    second = take_shown_pair(page)
    press(page, f"Rotate {second[0]}")
    page.get_by_label("Revoke the old key now").check()
    press(page.get_by_role("dialog"), "Rotate")
    expect(page.get_by_text("The old key is revoked.")).to_be_visible()
    third = take_shown_pair(page)
    outcomes = [write_outcome(node, keys, bucket) for keys in (first, second, third)]
    assert outcomes == ["ok", "InvalidAccessKeyId", "ok"]


def test_revoked_key_stops_working(page, node, admin, bucket):
    keys = new_key(admin)
    visit(page, "/keys")
    press(page, f"Revoke {keys[0]}")
    press(page.get_by_role("dialog"), "Revoke")
    expect(page.get_by_role("row").filter(has_text=keys[0])).to_contain_text("Revoked")
    assert write_outcome(node, keys, bucket) == "InvalidAccessKeyId"


def test_other_keys_get_an_explanation(open_console, admin):
    page = open_console(new_key(admin))
    visit(page, "/keys")
    expect(page.get_by_role("heading", name="This page is for administrators")).to_be_visible()
    expect(page.get_by_role("button", name="Create key")).to_have_count(0)


def test_default_key_takes_any_name_and_shares_no_rights_with_a_namesake(page, node, s3, bucket):
    s3.create_bucket(Bucket=(other := f"{bucket}-other"))
    visit(page, "/keys")
    pairs = []
    for allowed in (bucket, other):
        press(page, "Create key")
        page.get_by_label("Name", exact=True).fill("Zoë's shop (test)")
        page.get_by_label("Buckets", exact=True).fill(allowed)
        press(page, "Create")
        pairs.append(take_shown_pair(page))
    outcomes = [write_outcome(node, pair, each) for pair in pairs for each in (bucket, other)]
    assert outcomes == ["ok", "AccessDenied", "AccessDenied", "ok"]
