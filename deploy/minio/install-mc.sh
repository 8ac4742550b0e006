#!/bin/bash
# Installs Debian 13's build of MinIO's client in the image. Init scripts need `mc config host add`,
# which the latest releases of mc lack.
set -euo pipefail

readonly SOURCE_VERSION=0.0~20250403-3
readonly VERSION=$SOURCE_VERSION+b3
readonly DOCS=/usr/share/doc/mc

architecture=$(dpkg --print-architecture)
case $architecture in
    amd64)
        sha256=6f1bb1e8362275abe837ac9918861b34cdddb1756d343631dd3ac57513a28140
        snapshot=9a766660ffe194e2e0d0bbced26091ada70de798
        ;;
    arm64)
        sha256=cf6358b970dbc7cbb56a8a9d9f1ac2c33c1a9d773178e6b678649bc9a34dac9d
        snapshot=9131ae44b414863ec70b8c93d74351f956f1716f
        ;;
    *)
        echo "the target 'minio' needs amd64 or arm64: no mc is pinned for $architecture" >&2
        exit 1
        ;;
esac

download() {
    curl --fail --silent --show-error --location --retry 3 --output mc.deb "$1"
}

cd "$(dirname "$0")"
# Debian's mirrors drop a package when it is rebuilt. The snapshot archive keeps it by its SHA-1.
download "http://deb.debian.org/debian/pool/main/m/minio-client/minio-client_${VERSION}_$architecture.deb" \
    || download "https://snapshot.debian.org/file/$snapshot"
sha256sum --check <<<"$sha256  mc.deb"

dpkg-deb --extract mc.deb package
install package/usr/bin/minio-client /usr/bin/mc
install -D -m 644 package/usr/share/doc/minio-client/copyright $DOCS/copyright
cat >$DOCS/SOURCE <<END
/usr/bin/mc is the MinIO Client, by MinIO, Inc. It is a separate program, and no part of SOS.
It is the unchanged executable of Debian's package minio-client $VERSION.

License: AGPL-3.0-or-later. The text is in $DOCS/copyright.
Source: https://snapshot.debian.org/package/minio-client/$SOURCE_VERSION/
Upstream: https://github.com/minio/mc
Built with these Debian source packages: $(dpkg-deb --field mc.deb Built-Using)
END
