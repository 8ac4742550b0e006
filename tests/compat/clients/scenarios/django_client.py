"""django-storages with its default settings: save, open, list, presigned URLs, delete."""

import time
import urllib.error
import urllib.request

import django
import storages
from common import BUCKET, ENDPOINT, MIB, check, data
from django.conf import settings
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage as storage


def fetch(url):
    """GET ``url``. Retry after no response or a 503, because a node may be restarting."""
    for _ in range(20):
        try:
            with urllib.request.urlopen(url, timeout=30) as response:
                return response.read(), response.headers
        except urllib.error.HTTPError as error:
            check(error.code == 503, f"a presigned URL: {error.code} {error.read()}")
        except OSError:
            pass
        time.sleep(0.2)
    raise SystemExit(f"no response from {url}")


options = {"bucket_name": BUCKET, "endpoint_url": ENDPOINT}
backend = {"BACKEND": "storages.backends.s3.S3Storage", "OPTIONS": options}
settings.configure(STORAGES={"default": backend}, USE_TZ=True)
django.setup()
storage.bucket.create()

names = ["plain.txt", "with space.txt", "a+b.txt", "100%.txt", "ключ.txt"]
for name in names:
    saved = storage.save(f"media/{name}", ContentFile(name.encode()))
    check(saved == f"media/{name}", f"{name} keeps its name")
    body, headers = fetch(storage.url(saved))
    check((body, headers["Content-Type"]) == (name.encode(), "text/plain"), f"the URL of {name}")
check(storage.listdir("media") == ([], sorted(names)), "the listing has every name")

disposition = 'attachment; filename="a b.txt"'
url = storage.url("media/plain.txt", parameters={"ResponseContentDisposition": disposition})
check(fetch(url)[1]["Content-Disposition"] == disposition, "a URL with a response header")

big = data(6 * MIB)
with storage.open("big", "wb") as file:
    file.write(big[: 5 * MIB])
    file.write(big[5 * MIB :])
with storage.open("big") as file:
    check(file.read() == big, "a file written in parts")
check(storage.size("big") == len(big), "its size")

for name in ["big", *(f"media/{name}" for name in names)]:
    storage.delete(name)
    check(not storage.exists(name), f"{name} is deleted")
storage.bucket.delete()
print(storages.__version__)
