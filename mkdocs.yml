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

nav:
  - Home: index.md
  - Guides:
      - Quick start: guides/quick-start.md
      - Clients: guides/clients.md
      - Coming from MinIO: guides/minio.md
      - Snapshots, undo and forks: guides/snapshots.md
      - Static websites: guides/websites.md
      - Transactions and rename: guides/transactions.md
      - Buckets and quotas: guides/buckets.md
      - Users, groups and roles: guides/users.md
      - Event notifications: guides/notifications.md
      - Single sign-on: guides/single-sign-on.md
      - The web console: guides/console.md
      - Testing your application: guides/testing.md
      - Checking a store with sos prove: guides/prove.md
  - Operating:
      - macOS, Windows and ARM: operating/platforms.md
      - Deploying: operating/deploying.md
      - Helm chart: operating/helm.md
      - Sizing: operating/sizing.md
      - One machine with several drives: operating/drives.md
      - TLS and reverse proxies: operating/tls-and-proxies.md
      - Security: operating/security.md
      - Monitoring: operating/monitoring.md
      - Membership: operating/membership.md
      - Upgrades: operating/upgrades.md
      - Backup: operating/backup.md
      - Mirrors: operating/mirror.md
      - Moving in: operating/migration.md
      - Recovery: operating/recovery.md
      - Runbooks: operating/runbooks.md
  - Reference:
      - Configuration: reference/configuration.md
      - Command line: reference/command-line.md
      - MinIO's command line: reference/minio-server.md
      - Admin API: reference/admin-api.md
      - Python API: reference/python-api.md
      - Metrics: reference/metrics.md
      - S3 compatibility: reference/s3-compatibility.md
      - Policies: reference/policies.md
      - What each move carries: reference/moves.md
      - Limits: reference/limits.md
      - Benchmarks: reference/benchmarks.md
  - Internals:
      - internals/architecture.md
      - internals/catalog.md
      - internals/raft.md
      - internals/blob-lifecycle.md
      - internals/formats.md
      - Decisions: decisions/index.md
  - Contributing:
      - contributing/testing.md
      - contributing/changing.md
      - contributing/promises.md
