# A tag such as v1.2.3 builds, tests and publishes a release. See docs/contributing/changing.md.
# The jobs that may publish run no code of the repository. They upload the files that were tested.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: >-
          python3 scripts/release.py --strict --tag "$GITHUB_REF_NAME"
          --repository-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          --image-repository "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/sos" python chart
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: dist
          if-no-files-found: error

  images:
    needs: packages
    runs-on: ${{ matrix.system }}
    timeout-minutes: 45
    strategy:
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes buildah mmdebstrap podman runc
      # sudo's own PATH has the system's Python.
      - run: >-
          sudo "$(command -v python3)" scripts/release.py --strict --tag "$GITHUB_REF_NAME"
          --base docker.io/library/python:3.15-slim-bookworm images
      - uses: actions/upload-artifact@v7
        with:
          name: images-${{ matrix.system }}
          path: dist
          if-no-files-found: error

  checks:
    needs: packages
    uses: ./.github/workflows/ci.yml

  publish-containers:
    needs: [packages, images, checks]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: release
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - name: Log in
        env:
          TOKEN: ${{ github.token }}
        run: |
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      - name: Push the images and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          registry=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}
          for name in sos sos-minio; do
            podman manifest create "$name"
            for architecture in amd64 arm64; do
              podman manifest add "$name" "docker-archive:dist/images/$name-$version-$architecture.tar"
            done
            # The OCI format has no health check.
            podman manifest push --all --format v2s2 "$name" "docker://$registry/$name:$version"
            # A name without a tag means `latest`, which must not be a pre-release.
            if [[ $version =~ ^[0-9.]+$ ]]; then
              podman manifest push --all --format v2s2 "$name" "docker://$registry/$name:latest"
            fi
          done
          helm push "dist/chart/sos-$version.tgz" "oci://$registry/charts"

  # PyPI comes last, because it never accepts a second upload of a version.
  publish-python:
    needs: publish-containers
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: release
    permissions:
      id-token: write # for trusted publishing, which needs no stored secret
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: dist/python
