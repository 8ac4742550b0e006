# docs/operating/helm.md explains these values. The schema refuses any other.

nameOverride: ""
fullnameOverride: ""

image:
  repository: registry.example.com/sos  # Build the Dockerfile, and push the image.
  tag: ""  # The default is the chart's appVersion. The jobs need an image of that version.
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of voters: 1, 3, 5 or 7. It cannot change after the installation.
replicas: 1
# How many nodes store each blob: a number, or "all". If empty, the cluster keeps its setting.
blobReplicas: ""
# Checked: a job replaces each pod once the cluster can do without it. A single node just restarts.
# OnDelete: you delete the pods. RollingUpdate: Kubernetes replaces them, which can cause downtime.
updateStrategy: Checked

# Follow MinIO where it differs from AWS, and serve `mc admin`.
minioMode: false
region: ""
# The addresses or CIDR networks of the ingress controller.
trustedProxies: []
# Further SOS_* settings, by name.
environment: {}

# The root keys. If empty, they are generated once.
rootUser: ""
rootPassword: ""
existingSecret: ""  # A Secret with rootUser and rootPassword.
existingClusterSecret: ""  # A Secret with clusterKey and adminToken, which are otherwise generated.
existingMasterKeySecret: ""  # A Secret with masterKey, for encryption at rest.
# A program in the image that prints the master keys instead. All files of existingMasterKeySecret,
# such as a token for that program, are then in /etc/sos/master-key.
masterKeyCommand: ""

# A bucket's policy says what everyone may do: none, download (read and list), upload, or public
# (both, and delete). All but none remove the bucket's public access block. Other statements stay.
# objectlocking turns on object lock and versioning permanently. A quota is a size, or none.
# - {name: photos, policy: download, versioning: true, objectlocking: false, quota: 10GiB}
buckets: []
# A statement's conditions are an AWS Condition, or a list as in MinIO's chart.
# - name: photos-only
#   statements:
#     - {effect: Allow, actions: ["s3:*"], resources: ["arn:aws:s3:::photos/*"]}
policies: []
# A user's policy is a list of names with commas, which replace the attached policies.
# - {accessKey: app, existingSecret: app, existingSecretKey: password, policy: photos-only}
# - {accessKey: reader, secretKey: a-long-secret, policy: read-only}
users: []
# Users from an import or a command lack the job's tag, and are never disabled.
disableUnlistedUsers: true  # Disables the users that this chart created and no longer lists.

persistence:
  size: 100Gi
  storageClass: ""  # Local or block storage, not NFS or SMB.
# SOS derives its memory budgets from the limit.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}
nodeSelector: {}
tolerations: []
# hard: one pod per machine. soft: pods share a machine if they must. `affinity` replaces both.
antiAffinity: hard
affinity: {}
podAnnotations: {}
podLabels: {}
priorityClassName: ""
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  # The default policy would change the mode of every blob at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# Nodes that serve S3 and store blobs, but do not vote. Empty values are those of the voters.
storageNodes:
  replicas: 0
  allowScaleDown: false  # Confirms that `sos member remove` has removed the surplus nodes.
  persistence: {}
  resources: {}
  nodeSelector: {}
  tolerations: []

service:
  type: ClusterIP
  port: 9000
  annotations: {}
consoleService:
  type: ClusterIP
  port: 9001
  annotations: {}

# HTTPS on the S3 and admin ports. The certificate must cover FULLNAME.NAMESPACE.svc and
# *.FULLNAME-nodes.NAMESPACE.svc.
tls:
  enabled: false
  certSecret: ""
  publicCrt: tls.crt
  privateKey: tls.key
  caCrt: ca.crt

ingress:
  enabled: false
  ingressClassName: ""
  annotations: {}
  hosts: []
  tls: []
# Needs HTTPS and trustedProxies. The first pod serves the console.
consoleIngress:
  enabled: false
  ingressClassName: ""
  annotations: {}
  hosts: []
  tls: []

# Serves the buckets that have a website configuration. The host names the bucket.
website:
  enabled: false
  domain: ""  # With sites.example.com, the bucket docs is at docs.sites.example.com.
  service:
    type: ClusterIP
    port: 8080
    annotations: {}
  ingress:
    enabled: false
    ingressClassName: ""
    annotations: {}
    hosts: []
    tls: []

metrics:
  serviceMonitor:
    enabled: false
    interval: 30s
    additionalLabels: {}

backup:
  enabled: false
  schedule: "0 3 * * *"
  # Either s3://BUCKET/PREFIX and the endpoint of its store, or a PersistentVolumeClaim.
  destination: ""
  endpoint: ""
  existingClaim: ""
  # A Secret with SOS_BACKUP_PASSPHRASE and, for S3, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  keepLast: 3
  keepDaily: 14

# For the provisioning, rollout and backup jobs.
jobs:
  podAnnotations: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
