"""An object's website redirect in a mirror's later rounds, and with a released target."""

from sos.admin.client import request_json
from sos.tools.transfer import member_levels
from tests.support.cluster.releases import RELEASE_0_7_0, checkout
from tests.support.moves.callers import boto_client, key_of
from tests.support.moves.moves import import_bucket

PAGE = {"Bucket": "site", "Key": "page"}


def source_with_redirect(sites):
    source = sites.new_site()
    source.start()
    s3 = boto_client(source)
    s3.create_bucket(Bucket="site")
    s3.put_object(**PAGE, Body=bytes(300_000), WebsiteRedirectLocation="/one")
    return source


def test_mirror_follows_a_changed_redirect(sites):
    source = source_with_redirect(sites)
    target = sites.new_site()
    target.start()
    target.run("mirror", "create", "site", "--from", source.node.endpoint, key=key_of("root"))
    target.run("mirror", "wait", "site")
    assert boto_client(target).head_object(**PAGE)["WebsiteRedirectLocation"] == "/one"
    boto_client(source).copy_object(**PAGE, CopySource=PAGE, WebsiteRedirectLocation="/two")
    target.run("mirror", "wait", "site")
    assert boto_client(target).head_object(**PAGE)["WebsiteRedirectLocation"] == "/two"


def test_import_into_a_released_store_reports_the_redirect(sites, tmp_path_factory, monkeypatch):
    """A store that has just started does not know its members' levels at first."""

    def status_without_levels_once(*arguments, **options):
        monkeypatch.setattr(member_levels, "request_json", request_json)
        status = request_json(*arguments, **options)
        return status | {"members": [row | {"level": None} for row in status["members"]]}

    monkeypatch.setattr(member_levels, "request_json", status_without_levels_once)
    source = source_with_redirect(sites)
    target = sites.new_site()
    target.program = checkout(RELEASE_0_7_0, tmp_path_factory.mktemp("release"))
    target.start()
    (problem,) = import_bucket(source, target, "site")["problems"]
    assert member_levels.request_json is request_json, "the first status was not replaced"
    assert "redirect location was dropped" in problem["message"]
    assert boto_client(target).head_object(**PAGE)["ContentLength"] == 300_000
