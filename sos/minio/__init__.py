"""MinIO's own protocols and files: ``admin`` serves `mc admin`, and ``volume`` reads its drives.

- The settings that its server applies: ``sos.config.minio_settings``.
- Its command line and variables: ``sos.cli.minio`` and ``sos.cli.minio_variables``.
- Its metrics: ``sos.node.gateway_wiring.minio_metrics``.
- Its policies and identities: ``sos.s3.access.policy.minio`` and ``sos.iam.actions.minio``.
- Moving its data: ``sos.tools.movers.importer`` and ``sos.tools.movers.conversion``.
"""
