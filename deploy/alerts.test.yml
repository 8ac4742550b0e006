# Tests which alerts fire in each situation. Run them with promtool, which ships with Prometheus:
#   promtool test rules deploy/alerts.test.yml
# There is one sample per minute. `1x9` is ten samples of 1, and `0+5x9` is ten that grow by 5.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: a healthy cluster, with one election and a few errors
    interval: 1m
    input_series:
      - &leader {series: 'sos_raft_has_leader{process="core",instance="n1"}', values: 1x200}
      - {series: 'up{job="sos",instance="n1"}', values: 1x200}
      - {series: 'up{job="other",instance="x"}', values: 0x200}
      - {series: 'sos_raft_term{process="core"}', values: 3x15 4x15}
      - {series: 'sos_member_reachable{member="n2"}', values: 1x30}
      - {series: 'sos_member_in_sync{member="n2"}', values: 1x15 0x15}
      - {series: 'sos_s3_requests_total{status="200"}', values: 0+1000x30}
      - {series: 'sos_s3_requests_total{status="404"}', values: 0+1000x30}
      - {series: 'sos_s3_requests_total{status="501"}', values: 0+500x30}
      - {series: 'sos_s3_requests_total{status="503"}', values: 0+5x30}
      - {series: 'sos_replicas_lost_total{instance="n1"}', values: 0x10 1x20}
      - {series: 'sos_disk_free_bytes{process="core"}', values: 1000000-1x30}
    promql_expr_test:
      - {expr: &firing 'group by (alertname) (ALERTS{alertstate="firing"})', eval_time: 20m, exp_samples: []}

  - name: a healthy cluster does not hide the faults of other clusters
    interval: 1m
    input_series:
      - {series: 'sos_raft_has_leader{process="core",cluster="healthy"}', values: 1x20}
      - {series: 'up{job="sos",cluster="healthy"}', values: 1x20}
      - {series: 'sos_s3_requests_total{status="200",cluster="healthy"}', values: 0+9000x20}
      - {series: 'sos_raft_has_leader{process="core",cluster="split"}', values: 0x20}
      - {series: 'sos_s3_requests_total{status="503",cluster="split"}', values: 0+5x20}
      - {series: 'up{job="sos",cluster="unformed"}', values: 1x20}
    promql_expr_test:
      - expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SosNoLeader",cluster="split"}', value: 1}
          - {labels: '{alertname="SosNoLeader",cluster="unformed"}', value: 1}
          - {labels: '{alertname="SosRequestErrors",cluster="split"}', value: 1}

  - name: one failed drive is one alert, which asks to keep a drive that is needed
    interval: 1m
    input_series:
      - {series: 'sos_raft_has_leader{process="core"}', values: 1x70 0x20}
      - {series: 'sos_drive_failed{drive="/mnt/disk0",member="d1",state="ok"}', values: 0x90}
      - {series: 'sos_drive_failed{drive="/mnt/disk1",device="/dev/sdb",member="d2",state="absent"}', values: 1x90}
      - {series: 'sos_drive_needed{drive="/mnt/disk1",device="/dev/sdb",member="d2",state="absent"}', values: 0x70 1x20}
      - {series: 'sos_member_reachable{member="d2"}', values: 0x90}
      - {series: 'sos_member_in_sync{member="d2"}', values: 0x90}
      - {series: sos_survives_disk_loss, values: 0x90}
      - {series: sos_under_replicated_blobs, values: 9x90}
      - {series: sos_repair_needed, values: 1x90}
      - {series: 'sos_move_stalled_seconds{phase="repair"}', values: 0+60x90}
      - {series: 'sos_move_stalled_seconds{phase="encode"}', values: 0+60x90}
    promql_expr_test:
      - {expr: *firing, eval_time: 65m, exp_samples: [{labels: '{alertname="SosDriveFailed"}', value: 1}]}
      - {expr: *firing, eval_time: 80m, exp_samples: [{labels: '{alertname="SosDriveFailed"}', value: 1}]}
    alert_rule_test:
      - eval_time: 80m
        alertname: SosDriveFailed
        exp_alerts:
          - exp_labels: {severity: page, drive: /mnt/disk1, device: /dev/sdb, state: absent}
            exp_annotations:
              summary: "The drive /mnt/disk1 (/dev/sdb) has failed: absent"
              action: "Requests may be failing. Bring this drive back with its data, and erase nothing. sos status gives the step."
              runbook: docs/operating/runbooks.md#drive-has-failed

  - name: a failed drive whose state keeps changing raises its alert
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_drive_failed{drive="/d",state="hung"}', values: 1 stale 1 stale 1}
      - {series: 'sos_drive_needed{drive="/d",state="hung"}', values: 0 stale 0 stale 0}
      - {series: 'sos_drive_failed{drive="/d",state="io_errors"}', values: _ 1 stale 1 stale}
      - {series: 'sos_drive_needed{drive="/d",state="io_errors"}', values: _ 0 stale 0 stale}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: [{labels: '{alertname="SosDriveFailed"}', value: 1}]}

  - name: a drive is rebuilt for a long time
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_drive_failed{drive="/mnt/disk1",member="d2",state="rebuilding"}', values: 0x20}
      - {series: 'sos_member_in_sync{member="d2"}', values: 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 16m, exp_samples: [{labels: '{alertname="SosDriveNotReady"}', value: 1}]}

  - name: no node belongs to a cluster
    interval: 1m
    input_series:
      - {series: 'up{job="sos",instance="n1"}', values: 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: [{labels: '{alertname="SosNoLeader"}', value: 1}]}

  - name: an unreachable member has the only replicas of some blobs
    interval: 1m
    input_series:
      - *leader
      - {series: 'up{job="sos",instance="n2"}', values: 0x20}
      - {series: 'sos_member_reachable{member="n2"}', values: 0x20}
      - {series: 'sos_member_in_sync{member="n2"}', values: 0x20}
      - {series: 'sos_unreachable_blobs{process="core"}', values: 7x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="SosNodeDown"}', value: 1}
          - {labels: '{alertname="SosMemberUnreachable"}', value: 1}
          - {labels: '{alertname="SosMemberNotInSync"}', value: 1}
          - {labels: '{alertname="SosUnreachableBlobs"}', value: 1}

  - name: blobs that are corrupt on all members do not count as unreachable
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_member_reachable{member="n2"}', values: 0x5}
      - {series: 'sos_unreachable_blobs{process="core"}', values: 7x5}
      - {series: 'sos_damaged_blobs{process="core"}', values: 7x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="SosMemberUnreachable"}', value: 1}
          - {labels: '{alertname="SosDamagedBlobs"}', value: 1}

  - name: disks are full, and there is no leader
    interval: 1m
    input_series:
      - {series: 'sos_raft_has_leader{process="core"}', values: 0x5}
      - {series: 'sos_disk_low{process="core"}', values: 1x5}
      - {series: 'sos_disk_full{process="core"}', values: 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="SosNoLeader"}', value: 1}
          - {labels: '{alertname="SosDiskLow"}', value: 1}
          - {labels: '{alertname="SosDiskFull"}', value: 1}

  - name: uploads no longer fit, although the reserve is free
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_uploads_lack_space{process="core"}', values: 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="SosUploadsLackSpace"}', value: 1}

  - name: a disk is slow, corrupts replicas and fills up
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_journal_sync_seconds_bucket{instance="n1",le="0.1"}', values: 0+1x70}
      - {series: 'sos_journal_sync_seconds_bucket{instance="n1",le="0.25"}', values: 0+10x70}
      - {series: 'sos_journal_sync_seconds_bucket{instance="n1",le="+Inf"}', values: 0+10x70}
      - {series: 'sos_replicas_lost_total{instance="n1",process="gateway-0"}', values: 0x10 2x60}
      - {series: 'sos_replicas_lost_total{instance="n1",process="gateway-1"}', values: 0x10 2x60}
      - {series: 'sos_disk_free_bytes{process="core"}', values: 1000000-1000x70}
      - {series: 'sos_warnings{process="core"}', values: 1x70}
    promql_expr_test:
      - expr: *firing
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="SosDiskSlow"}', value: 1}
          - {labels: '{alertname="SosReplicasRot"}', value: 1}
          - {labels: '{alertname="SosDiskFillsUp"}', value: 1}
          - {labels: '{alertname="SosWarnings"}', value: 1}

  - name: one blob disk fills up and another is nearly full, beside a roomy data disk
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_disk_free_bytes{process="core",instance="n1"}', values: 900000x70}
      - {series: 'sos_blob_disk_free_bytes{instance="n1",path="/a"}', values: 1000000-1000x70}
      - {series: 'sos_blob_disk_total_bytes{instance="n1",path="/a"}', values: 1000000x70}
      - {series: 'sos_blob_disk_free_bytes{instance="n1",path="/b"}', values: 60000x70}
      - {series: 'sos_blob_disk_total_bytes{instance="n1",path="/b"}', values: 1000000x70}
      - {series: 'sos_survives_disk_loss{cluster="single"}', values: 0x70}
      - {series: 'sos_survives_disk_loss{cluster="restarting"}', values: 1x50 0x20}
    promql_expr_test:
      - expr: group by (alertname, path, cluster) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="SosDiskFillsUp",path="/a"}', value: 1}
          - {labels: '{alertname="SosDiskNearlyFull",path="/b"}', value: 1}
          - {labels: '{alertname="SosNoRedundancy",cluster="single"}', value: 1}

  - name: certificates expire soon or have expired, and derived ones never do
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_certificate_expiry_timestamp_seconds{instance="soon"}', values: 1000000x20}
      - {series: 'sos_certificate_expiry_timestamp_seconds{instance="late"}', values: 2000000x20}
      - {series: 'sos_node_tls_certificate_expiry_timestamp_seconds{instance="past"}', values: 60x20}
      - {series: 'sos_node_tls_certificate_expiry_timestamp_seconds{instance="late"}', values: 2000000x20}
      - {series: 'sos_node_tls_certificate_expiry_timestamp_seconds{instance="derived"}', values: 0x20}
    promql_expr_test:
      - expr: group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SosCertificateExpires",instance="soon"}', value: 1}
          - {labels: '{alertname="SosNodeCertificateExpires",instance="past"}', value: 1}

  - name: frequent elections and gateway exits cause errors and slow requests
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_raft_term{process="core"}', values: 1+1x20}
      - {series: 'sos_gateways_lost_total{process="core"}', values: 0+1x20}
      - {series: 'sos_s3_requests_total{status="200"}', values: 0+100x20}
      - {series: 'sos_s3_requests_total{status="503"}', values: 0+5x20}
      - {series: 'sos_s3_request_seconds_bucket{operation="PutObject",le="1.0"}', values: 0+90x20}
      - {series: 'sos_s3_request_seconds_bucket{operation="PutObject",le="2.5"}', values: 0+100x20}
      - {series: 'sos_s3_request_seconds_bucket{operation="PutObject",le="+Inf"}', values: 0+100x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SosElections"}', value: 1}
          - {labels: '{alertname="SosGatewaysDie"}', value: 1}
          - {labels: '{alertname="SosRequestErrors"}', value: 1}
          - {labels: '{alertname="SosSlowRequests"}', value: 1}

  - name: one of two buckets nears its quota
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_bucket_quota_used_ratio{bucket="full"}', values: 0.95x20}
      - {series: 'sos_bucket_quota_used_ratio{bucket="half"}', values: 0.5x20}
    promql_expr_test:
      - expr: 'group by (alertname, bucket) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="SosBucketQuotaNearlyFull",bucket="full"}', value: 1}

  # The test's clock starts at 0, so earlier backups have negative timestamps.
  - name: one cluster stops its backups, one continues, one had a fast clock, and one never made any
    interval: 1m
    input_series:
      - {series: 'sos_backup_last_success_timestamp_seconds{cluster="stopped"}', values: -180000x20}
      - {series: 'sos_backup_last_success_timestamp_seconds{cluster="daily"}', values: -86400x20}
      - {series: 'sos_backup_last_success_timestamp_seconds{cluster="fast"}', values: 31536000x20}
      - {series: 'sos_backup_last_success_timestamp_seconds{cluster="never"}', values: 0x20}
    promql_expr_test:
      - expr: 'group by (cluster) (ALERTS{alertname="SosBackupTooOld",alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{cluster="stopped"}', value: 1}
          - {labels: '{cluster="fast"}', value: 1}

  - name: one mirror lags, one fails in its first copy, and one is idle after a short outage
    interval: 1m
    input_series:
      - {series: 'sos_mirror_lag_seconds{bucket="slow"}', values: 0+60x20}
      - {series: 'sos_mirror_failing{bucket="new"}', values: 1x20}
      - {series: 'sos_mirror_lag_seconds{bucket="idle",instance="n1"}', values: 80x20}
      - {series: 'sos_mirror_lag_seconds{bucket="idle",instance="partitioned"}', values: 0+60x20}
      - {series: 'sos_mirror_failing{bucket="idle"}', values: 0x12 1x2 0x4}
    promql_expr_test:
      - expr: 'group by (alertname, bucket) (ALERTS{alertname=~"SosMirror.*",alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SosMirrorBehind",bucket="slow"}', value: 1}
          - {labels: '{alertname="SosMirrorFailing",bucket="new"}', value: 1}

  - name: one webhook is behind, one missed events today, and one missed some long ago
    interval: 1m
    input_series:
      - {series: 'sos_webhook_lag_seconds{webhook="dead"}', values: 0+60x20}
      - {series: 'sos_webhook_lag_seconds{webhook="recovered"}', values: 1x20}
      - {series: 'sos_webhook_last_gap_timestamp_seconds{webhook="dead"}', values: 0x20}
      - {series: 'sos_webhook_last_gap_timestamp_seconds{webhook="recovered"}', values: -3600x20}
      - {series: 'sos_webhook_last_gap_timestamp_seconds{webhook="old"}', values: -180000x20}
    promql_expr_test:
      - expr: 'group by (alertname, webhook) (ALERTS{alertname=~"SosWebhook.*",alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SosWebhookBehind",webhook="dead"}', value: 1}
          - {labels: '{alertname="SosWebhookMissedEvents",webhook="recovered"}', value: 1}

  - name: a disk has failed, and the repair of its replicas is stalled
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_blob_disk_failed{instance="n1",path="/mnt/a"}', values: 1x40}
      - {series: 'sos_under_replicated_blobs{instance="n1"}', values: 7x40}
      - {series: 'sos_repair_needed{instance="n1"}', values: 1x40}
      - {series: 'sos_move_stalled_seconds{phase="repair"}', values: 0+60x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="SosBlobDiskFailed"}', value: 1}
          - {labels: '{alertname="SosUnderReplicated"}', value: 1}
          - {labels: '{alertname="SosRepairStalled"}', value: 1}

  - name: the conversion to another erasure scheme is stalled
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_move_stalled_seconds{phase="convert"}', values: 0+60x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="SosEncodingStalled"}', value: 1}

  - name: the newest writes always lack a replica, and usable capacity runs out
    interval: 1m
    input_series:
      - *leader
      - {series: 'sos_under_replicated_blobs{instance="n1"}', values: 7x120}
      - {series: 'sos_repair_needed{instance="n1"}', values: 0x120}
      - {series: 'sos_capacity_usable_bytes{instance="n1"}', values: 1000000-1000x120}
    promql_expr_test:
      - {expr: *firing, eval_time: 100m, exp_samples: [{labels: '{alertname="SosCapacityFillsUp"}', value: 1}]}
