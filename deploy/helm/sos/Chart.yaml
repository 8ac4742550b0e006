apiVersion: v2
name: sos
description: A self-hosted, strongly consistent S3 store, as one node or a cluster
type: application
version: 0.10.0
appVersion: "0.10.0"
# A node's name comes from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
