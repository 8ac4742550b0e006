# Prometheus alert rules for SOS. Each rule names the operator's next step and its runbook.
# tests/integration/admin/test_monitoring.py checks that a real node exports every metric used here.
# If one Prometheus scrapes several clusters, give their targets a `cluster` label.
groups:
  - name: sos
    rules:
      # The scrape job must be named `sos`, because only the job identifies a node that is down.
      - alert: SosNodeDown
        expr: >
          up{job="sos"} == 0
          unless on (cluster) sos_drive_failed{member!=""} == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not respond on its admin port"
          action: "Restart the node with its data directory. Run sos doctor before any other step."
          runbook: docs/operating/runbooks.md#node-is-down
      - alert: SosNoLeader
        # The series is absent if all nodes are waiting with corrupt or empty data directories.
        expr: >
          (max by (cluster) (sos_raft_has_leader{process="core"})
          or 0 * max by (cluster) (up{job="sos"}) or on() vector(0)) == 0
          unless on (cluster) sos_drive_failed{member!=""} == 1
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "The cluster has no leader: all reads and writes fail"
          action: "Restore a majority of the nodes, with network and free disk space. Never wipe a data directory."
          runbook: docs/operating/runbooks.md#no-leader
      - alert: SosMemberUnreachable
        expr: >
          min by (cluster, member) (sos_member_reachable) == 0
          unless on (cluster, member) sos_drive_failed
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.member }} is unreachable: a three-node cluster cannot survive another failure"
          action: "Start the node. If the machine is permanently lost, run sos member replace."
          runbook: docs/operating/runbooks.md#member-is-unreachable
      - alert: SosMemberNotInSync
        expr: >
          min by (cluster, member) (sos_member_in_sync) == 0
          unless on (cluster, member) sos_drive_failed
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.member }} has been out of sync for 15 minutes: it lacks acknowledged writes or is being decommissioned"
          action: "sos status --verbose shows the missing replicas. Look for resync.blob.failed in the logs of the leader and that node."
          runbook: docs/operating/runbooks.md#member-is-not-in-sync
      # On one machine with several drives, scrape /metrics/drives. This alert then replaces those
      # about the failure's consequences. Its value is 2 while the drive's data may be needed.
      - alert: SosDriveFailed
        # Unlike `for`, the subquery's minute does not start again when the state changes.
        expr: >
          max by (cluster, drive, device, state) (sos_drive_failed + sos_drive_needed and sos_drive_failed == 1)
          and on (cluster, drive) min_over_time((max by (cluster, drive) (sos_drive_failed))[1m:10s]) == 1
        labels: {severity: page}
        annotations:
          summary: "The drive {{ $labels.drive }}{{ with $labels.device }} ({{ . }}){{ end }} has failed: {{ $labels.state }}"
          action: "{{ if gt $value 1.0 }}Requests may be failing. Bring this drive back with its data, and erase nothing.{{ else }}Bring this drive back, or replace it. Take out no other drive.{{ end }} sos status gives the step."
          runbook: docs/operating/runbooks.md#drive-has-failed
      - alert: SosDriveNotReady
        expr: max by (cluster, drive) (sos_drive_failed{state!~"ok|retired"}) == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "The drive {{ $labels.drive }} has been joining, rebuilding or retiring for 15 minutes"
          action: "sos status shows the progress. Take out no drive meanwhile."
          runbook: docs/operating/runbooks.md#drive-is-not-ready
      # Use each node's own report, because full disks can leave the cluster without a leader.
      - alert: SosDiskLow
        expr: sos_disk_low == 1
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ or $labels.drive $labels.instance }} is below its disk reserve, or has no working blob disk: new writes are refused"
          action: "Run sos doctor. Mount a missing disk; otherwise delete objects (or versions, in a versioned bucket) or enlarge the disk. Writes resume automatically."
          runbook: docs/operating/runbooks.md#disk-is-low

      - alert: SosUploadsLackSpace
        expr: sos_uploads_lack_space == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ or $labels.drive $labels.instance }} has refused uploads for lack of space"
          action: "Run sos doctor, which lists what holds the space. Delete objects (or versions, in a versioned bucket) or add space."
          runbook: docs/operating/runbooks.md#disk-is-low
      - alert: SosDiskFull
        expr: sos_disk_full == 1
        labels: {severity: page}
        annotations:
          summary: "{{ or $labels.drive $labels.instance }} has a full disk and cannot append log entries"
          action: "Free space on that file system."
          runbook: docs/operating/runbooks.md#disk-is-full
      - alert: SosDiskSlow
        expr: histogram_quantile(0.5, sum by (cluster, le, instance, drive) (rate(sos_journal_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Half of the syncs of {{ or $labels.drive $labels.instance }} take over 0.1 s: this delays the node's clients"
          action: "Find out what else uses that disk, or replace it."
          runbook: docs/operating/runbooks.md#disk-is-slow
      - alert: SosDiskFillsUp
        # The blob disks include the data directory. The second line covers nodes that list none.
        expr: >
          (predict_linear(sos_blob_disk_free_bytes[6h], 3 * 86400) or on (cluster, instance)
          predict_linear(sos_disk_free_bytes{process="core"}[6h], 3 * 86400)) < 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The disk {{ $labels.path }} of {{ $labels.instance }} will be full within three days at this rate"
          action: "Plan to add disk capacity."
          runbook: docs/operating/runbooks.md#disk-is-filling-up
      - alert: SosDiskNearlyFull
        # A disk that refuses large uploads stops filling, so no trend shows it.
        expr: sos_blob_disk_free_bytes / sos_blob_disk_total_bytes < 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The disk {{ $labels.path }} of {{ $labels.instance }} has {{ $value | humanizePercentage }} free"
          action: "Add disk capacity or delete objects. Large uploads fail first."
          runbook: docs/operating/runbooks.md#disk-is-filling-up
      - alert: SosNoRedundancy
        # SOS cannot see RAID or ZFS. Remove this rule if they protect a single node.
        expr: >
          min by (cluster) (sos_survives_disk_loss) == 0
          unless on (cluster) sos_drive_failed{member!=""} == 1
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The loss of one disk can lose data"
          action: "Run sos doctor. Add nodes or replicas. On one machine, use RAID or ZFS, keep a backup, and silence this alert."
          runbook: docs/operating/runbooks.md#disk-loss-would-lose-data
      - alert: SosCapacityFillsUp
        expr: predict_linear(min by (cluster) (sos_capacity_usable_bytes)[6h:5m], 3 * 86400) < 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The cluster will have no usable capacity within three days at this rate"
          action: "Plan to add disks or nodes. sos status shows the fullest members."
          runbook: docs/operating/runbooks.md#disk-is-filling-up
      - alert: SosBlobDiskFailed
        expr: >
          sos_blob_disk_failed == 1
          unless on (cluster) sos_drive_failed{member!=""} == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "The disk {{ $labels.path }} of {{ $labels.instance }} has failed or is missing"
          action: "Check the mount and dmesg, then mount or replace the disk. SOS restores the replicas that other members have."
          runbook: docs/operating/runbooks.md#blob-disk-has-failed
      - alert: SosUnderReplicated
        expr: >
          max by (cluster) (sos_under_replicated_blobs and sos_repair_needed == 1) > 0
          unless on (cluster) sos_drive_failed{member!=""} == 1
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} blobs have had too few replicas for 30 minutes"
          action: "sos status shows the repair and its remaining time. Stop no node meanwhile."
          runbook: docs/operating/runbooks.md#blobs-are-under-replicated
      - alert: SosRepairStalled
        expr: >
          max by (cluster) (sos_move_stalled_seconds{phase="repair"}) >= 300
          unless on (cluster) sos_drive_failed{member!=""} == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The repair of under-replicated blobs has made no progress for {{ $value | humanizeDuration }}"
          action: "Start the members that are down, and make room on those that are full. Run sos doctor."
          runbook: docs/operating/runbooks.md#repair-is-stalled
      - alert: SosEncodingStalled
        expr: >
          max by (cluster) (sos_move_stalled_seconds{phase=~"encode|convert"}) >= 1800
          unless on (cluster) sos_drive_failed{member!=""} == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "Erasure coding has made no progress for {{ $value | humanizeDuration }}"
          action: "Start the members that are down, and make room on those that are full. Run sos doctor."
          runbook: docs/operating/runbooks.md#encoding-is-stalled
      - alert: SosBucketQuotaNearlyFull
        expr: max by (cluster, bucket) (sos_bucket_quota_used_ratio) >= 0.9
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The bucket {{ $labels.bucket }} uses {{ $value | humanizePercentage }} of its quota"
          action: "Raise the limit with sos bucket quota, or delete objects, old versions and unfinished uploads."
          runbook: docs/operating/runbooks.md#bucket-quota-is-nearly-full
      - alert: SosDamagedBlobs
        expr: max by (cluster) (sos_damaged_blobs{process="core"}) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} blobs are corrupt on all members: reads of their objects return 500"
          action: "Run sos scrub with the root secret key to list the objects, then restore or delete them."
          runbook: docs/operating/runbooks.md#blobs-are-damaged
      - alert: SosReplicasRot
        expr: sum by (cluster, instance, drive) (increase(sos_replicas_lost_total[1d])) > 3
        labels: {severity: ticket}
        annotations:
          summary: "{{ or $labels.drive $labels.instance }} repeatedly finds corrupt or missing local replicas"
          action: "SOS repairs the replicas, but the disk may be failing: check dmesg and SMART."
          runbook: docs/operating/runbooks.md#replicas-keep-failing
      - alert: SosUnreachableBlobs
        # Blobs that are corrupt on all members also count as unreachable, so they are subtracted.
        # sos_damaged_blobs has no sample until a gateway has checked.
        expr: >
          (max by (cluster) (sos_unreachable_blobs{process="core"})
          - max by (cluster) (sos_damaged_blobs{process="core"})
          or max by (cluster) (sos_unreachable_blobs{process="core"})) > 0
          and min by (cluster) (sos_member_reachable) == 0
          unless on (cluster) sos_drive_failed{member!=""} == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} blobs have no replica on a reachable member: their objects cannot be read"
          action: "Start the unreachable members with their data directories, never with empty ones. Run sos doctor."
          runbook: docs/operating/runbooks.md#blobs-are-unreachable
      - alert: SosWarnings
        # Examples: diverged catalogs, a file deleted under a running node, unreadable replicas, or
        # quarantined data.
        expr: sos_warnings > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ or $labels.drive $labels.instance }} has a warning that needs an operator, such as quarantined data to delete"
          action: "Run sos doctor on that node for the next step."
          runbook: docs/operating/runbooks.md#other-warnings
      - alert: SosGatewaysDie
        expr: increase(sos_gateways_lost_total[1h]) > 2
        labels: {severity: ticket}
        annotations:
          summary: "Gateways of {{ or $labels.drive $labels.instance }} exit repeatedly, which fails their requests"
          action: "The node's log gives the cause. If the gateways were killed, check dmesg and give the node more memory."
          runbook: docs/operating/runbooks.md#gateways-exit
      - alert: SosElections
        expr: delta(max by (cluster) (sos_raft_term{process="core"})[10m:15s]) > 5
        labels: {severity: ticket}
        annotations:
          summary: "More than five elections in ten minutes"
          action: "A node or its network stalls: compare sos_barrier_seconds and the disks of the nodes."
          runbook: docs/operating/runbooks.md#frequent-elections
      - alert: SosRequestErrors
        # 501 answers a request for a feature that SOS does not have; the cluster is healthy.
        expr: >
          sum by (cluster) (rate(sos_s3_requests_total{status=~"5..",status!="501"}[5m]))
          / sum by (cluster) (rate(sos_s3_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "More than 1 % of the requests fail"
          action: "Run sos doctor. The message of a 503 names the node that rejected the request and the cause."
          runbook: docs/operating/runbooks.md#requests-fail
      - alert: SosSlowRequests
        expr: >
          histogram_quantile(0.99, sum by (cluster, le) (rate(sos_s3_request_seconds_bucket{operation=~"GetObject|HeadObject|PutObject"}[5m]))) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "p99 of object requests is over one second (large objects count too)"
          action: "If sos_barrier_seconds is high too, check the network and the leader. Otherwise, check the disks."
          runbook: docs/operating/runbooks.md#requests-are-slow
      - alert: SosCertificateExpires
        expr: sos_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of {{ $labels.instance }} expires within 14 days, or has expired"
          action: "Replace the certificate files. The node loads them without a restart."
          runbook: docs/operating/runbooks.md#certificate-expires
      - alert: SosNodeCertificateExpires
        # The timestamp is 0 for certificates that are derived from the cluster key.
        expr: (sos_node_tls_certificate_expiry_timestamp_seconds != 0) - time() < 14 * 86400
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The --node-tls-cert of {{ $labels.instance }} expires within 14 days, or has expired"
          action: "Replace the certificate files. Other members refuse an expired certificate."
          runbook: docs/operating/runbooks.md#certificate-expires
      - alert: SosBackupTooOld
        # The timestamp is 0 until the first backup. Remove `!= 0` to alert on that too.
        # A fast clock dates a backup in the future, which would hide that later ones fail.
        expr: abs(time() - (max by (cluster) (sos_backup_last_success_timestamp_seconds) != 0)) > 2 * 86400
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The date of the last successful backup is {{ $value | humanizeDuration }} from now"
          action: "Read the log of the backup job, and run sos backup create again."
          runbook: docs/operating/runbooks.md#backup-is-too-old
      - alert: SosMirrorBehind
        expr: min by (cluster, bucket) (sos_mirror_lag_seconds) > 300
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The mirror of {{ $labels.bucket }} is {{ $value | humanizeDuration }} behind"
          action: "Run sos mirror list, and check the link to the source."
          runbook: docs/operating/runbooks.md#mirror-is-behind
      - alert: SosMirrorFailing
        expr: max by (cluster, bucket) (sos_mirror_failing) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The mirror of {{ $labels.bucket }} cannot follow its source"
          action: "Run sos mirror list for the error."
          runbook: docs/operating/runbooks.md#mirror-has-stopped
      - alert: SosWebhookBehind
        expr: min by (cluster, webhook) (sos_webhook_lag_seconds) > 300
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Webhook {{ $labels.webhook }} is {{ $value | humanizeDuration }} behind"
          action: "Run sos webhook list for the last error, and repair the receiver."
          runbook: docs/operating/runbooks.md#webhook-is-behind
      - alert: SosWebhookMissedEvents
        expr: time() - (max by (cluster, webhook) (sos_webhook_last_gap_timestamp_seconds) != 0) < 86400
        labels: {severity: ticket}
        annotations:
          summary: "Webhook {{ $labels.webhook }} missed events that were trimmed before delivery"
          action: "Compare the receiver's state with a listing of the bucket."
          runbook: docs/operating/runbooks.md#webhook-missed-events
