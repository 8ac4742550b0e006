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

# decisions/index.md links to each record.
not_in_nav: |
  /decisions/*.md

nav:
  - Home: index.md
  - Guides:
      - Quick start: guides/quick-start.md
      - Clients: guides/clients.md
      - Coming from MinIO: guides/minio.md
      - Conditional writes and retries: guides/conditional-writes.md
      - Snapshots, undo and forks: guides/snapshots.md
      - Static websites: guides/websites.md
      - Transactions and rename: guides/transactions.md
      - Change feed: guides/change-feed.md
      - Buckets and quotas: guides/buckets.md
      - Users, groups and roles: guides/users.md
      - Keys and access control: guides/access-control.md
      - Temporary credentials: guides/temporary-credentials.md
      - Versioning, lifecycle and locks: guides/versioning.md
      - Encrypting objects: guides/encryption.md
      - Event notifications: guides/notifications.md
      - Single sign-on: guides/single-sign-on.md
      - The web console: guides/console.md
      - Objects in the console: guides/console-objects.md
      - Buckets, keys and cluster in the console: guides/console-administration.md
      - The Python client: guides/python-client.md
      - Testing your application: guides/testing.md
      - Checking a store with sos prove: guides/prove.md
      - Measuring a store with sos bench: guides/bench.md
  - Operating:
      - Containers: operating/containers.md
      - macOS, Windows and ARM: operating/platforms.md
      - Deploying: operating/deploying.md
      - Helm chart: operating/helm.md
      - Sizing: operating/sizing.md
      - Capacity and replicas: operating/capacity.md
      - Erasure coding: operating/erasure-coding.md
      - Several disks: operating/disks.md
      - One machine with several drives: operating/drives.md
      - TLS and reverse proxies: operating/tls-and-proxies.md
      - Security: operating/security.md
      - The master key: operating/encryption.md
      - Monitoring: operating/monitoring.md
      - Membership: operating/membership.md
      - Upgrades: operating/upgrades.md
      - Backup: operating/backup.md
      - Mirrors: operating/mirror.md
      - Other S3 stores: operating/other-stores.md
      - Moving in: operating/migration.md
      - Recovery: operating/recovery.md
      - Runbooks: operating/runbooks.md
  - Reference:
      - Configuration: reference/configuration.md
      - Command line: reference/command-line.md
      - MinIO's command line: reference/minio-server.md
      - MinIO's admin API: reference/minio-admin.md
      - Admin API: reference/admin-api.md
      - Snapshot API: reference/snapshot-api.md
      - Mirror API: reference/mirror-api.md
      - IAM API: reference/iam-api.md
      - Python API: reference/python-api.md
      - Metrics: reference/metrics.md
      - Exit codes: reference/exit-codes.md
      - S3 compatibility: reference/s3-compatibility.md
      - Policies: reference/policies.md
      - What each move carries: reference/moves.md
      - Consistency: reference/consistency.md
      - Limits: reference/limits.md
      - Benchmarks: reference/benchmarks.md
      - Glossary: reference/glossary.md
  - Internals:
      - internals/architecture.md
      - internals/request-paths.md
      - internals/s3-rules.md
      - internals/catalog.md
      - internals/change-feed.md
      - internals/history.md
      - internals/rollback.md
      - internals/mirror.md
      - internals/raft.md
      - internals/blob-lifecycle.md
      - internals/rebalancing.md
      - internals/erasure-reads.md
      - internals/erasure-coding.md
      - internals/formation.md
      - internals/membership.md
      - internals/recovery.md
      - internals/formats.md
      - internals/backup-format.md
      - internals/backup-maintenance.md
      - Decisions: decisions/index.md
  - Contributing:
      - contributing/testing.md
      - contributing/changing.md
      - contributing/promises.md
      - contributing/releasing.md
