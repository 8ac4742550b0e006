"""A website with every setting."""

import json

from tests.support.cluster.sites import Site, serving_websites
from tests.support.release.interface.observer import Operator

RULE = {"Condition": {"KeyPrefixEquals": "old/"}, "Redirect": {"ReplaceKeyPrefixWith": "new/"}}


def run(observer):
    with serving_websites(observer.directory) as cluster:
        admin = Operator(observer, cluster, cluster.nodes[0])
        site = Site(admin.node)
        site.upload("index.html", b"front page")
        admin.json("snapshot create", site.bucket, "v1")
        rules = observer.file("rules.json", json.dumps([RULE]))
        for flags in (
            ("--index=index.html", "--error=missing.html", f"--rules={rules}"),
            ("--snapshot=v1", "--unset=error", "--fallback=index.html"),
            ("--live",),
            ("--redirect-all=https://example.com", "--yes"),
            ("--disable", "--yes"),
        ):
            admin.json("bucket website", site.bucket, *flags)
