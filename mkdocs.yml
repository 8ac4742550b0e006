# Build with `.venv-scripts/bin/mkdocs build --strict`, or preview with `.venv-scripts/bin/mkdocs serve`.
site_name: SOS
site_description: A self-hosted S3 whose compare-and-swap you can trust
docs_dir: docs
site_dir: build/site

theme:
  name: material
  font: false # Use the reader's system fonts instead of downloading any.
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections

markdown_extensions:
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

# --strict turns each of these warnings into a failure.
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

# The menu shows each page's own title.
nav:
  - Start:
      - index.md
      - guides/quick-start.md
      - operating/platforms.md
      - operating/sizing.md
      - guides/minio.md
      - operating/migration.md
  - Use:
      - guides/clients.md
      - guides/applications.md
      - guides/console.md
      - guides/buckets.md
      - guides/snapshots.md
      - guides/users.md
      - guides/single-sign-on.md
      - guides/transactions.md
      - guides/notifications.md
      - guides/websites.md
      - guides/testing.md
      - guides/prove.md
  - Operate:
      - operating/deploying.md
      - operating/helm.md
      - operating/drives.md
      - operating/membership.md
      - operating/security.md
      - operating/key-services.md
      - operating/tls-and-proxies.md
      - operating/backup.md
      - operating/mirror.md
      - operating/clocks.md
      - operating/monitoring.md
      - operating/upgrades.md
      - operating/runbooks.md
      - operating/recovery.md
  - Look up:
      - reference/command-line.md
      - reference/configuration.md
      - reference/metrics.md
      - reference/s3-compatibility.md
      - reference/policies.md
      - reference/minio-server.md
      - reference/admin-api.md
      - reference/python-api.md
      - reference/moves.md
      - reference/limits.md
      - reference/resources.md
      - reference/benchmarks.md
  - Develop:
      - internals/architecture.md
      - internals/catalog.md
      - internals/raft.md
      - internals/blob-lifecycle.md
      - internals/formats.md
      - decisions/index.md
      - contributing/changing.md
      - contributing/testing.md
      - contributing/promises.md
