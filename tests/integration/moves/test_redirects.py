"""An object's website redirect in a mirror's later rounds."""

from tests.support.moves.callers import boto_client, key_of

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
