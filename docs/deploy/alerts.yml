# Prometheus alert rules for SOS. Each says what an operator does; `sos doctor` says the same from the shell.
# tests/integration/test_monitoring.py checks that every metric named here is exported by a real node.
# If one Prometheus scrapes several clusters, give their targets a `cluster` label.
groups:
  - name: sos
    rules:
      # The scrape job has to be called `sos`: of a node that is down, Prometheus knows no more than that.
      - alert: SosNodeDown
        expr: up{job="sos"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not answer on its admin port"
          action: "Start it again with its data directory; before any other step: sos doctor."
      - alert: SosNoLeader
        # Nodes that all wait, damaged or empty, export no such series.
        expr: >
          (max by (cluster) (sos_raft_has_leader{process="core"})
          or 0 * max by (cluster) (up{job="sos"}) or on() vector(0)) == 0
        for: 15s
        labels: {severity: page}
        annotations:
          summary: "No node knows a leader: nothing is written or read"
          action: "Bring back a majority of the nodes, their network and room on their disks; never wipe a directory."
      - alert: SosMemberUnreachable
        expr: min by (cluster, member) (sos_member_reachable) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.member }} is not reachable: of three nodes no other may fail now"
          action: "Start it; if the machine is gone for good: sos member replace."
      - alert: SosMemberNotInSync
        expr: min by (cluster, member) (sos_member_in_sync) == 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.member }} is not in sync for 15 minutes: it lacks acknowledged writes, or is leaving"
          action: "sos status shows what it owes; look for resync.blob.failed in the log of the leader and of that node."
      # Each node's own word, not the leader's table: full disks may be why nobody leads.
      - alert: SosDiskLow
        expr: sos_disk_low == 1
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is below its disk reserve: new writes are refused"
          action: "Delete objects (in a bucket with versions: versions) or enlarge the disk; writes come back by themselves."
      - alert: SosDiskFull
        expr: sos_disk_full == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no room left: it takes no log entries"
          action: "Free space on that file system; docs/operations.md, Disks."
      - alert: SosDiskSlow
        expr: histogram_quantile(0.5, sum by (cluster, le, instance) (rate(sos_journal_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Half of the syncs of {{ $labels.instance }} take over 0.1 s: its own clients wait for them"
          action: "Find out what else uses that disk, or replace it; docs/operations.md, Disks."
      - alert: SosDiskFillsUp
        expr: predict_linear(sos_disk_free_bytes{process="core"}[6h], 3 * 86400) < 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within three days at this rate"
          action: "Plan for more room."
      - alert: SosDamagedBlobs
        expr: max by (cluster) (sos_damaged_blobs{process="core"}) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} blobs are damaged on all members: their objects answer 500"
          action: "sos scrub names them; docs/operations.md, Damage."
      - alert: SosReplicasRot
        expr: sum by (cluster, instance) (increase(sos_replicas_lost_total[1d])) > 3
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} finds replicas of its own bad or missing again and again"
          action: "They are made again, but its disk may be dying: see dmesg and SMART; docs/operations.md, Damage."
      - alert: SosUnreachableBlobs
        # Those that are damaged on all members are unreachable, too; they have no sample until a gateway has looked.
        expr: >
          (max by (cluster) (sos_unreachable_blobs{process="core"})
          - max by (cluster) (sos_damaged_blobs{process="core"})
          or max by (cluster) (sos_unreachable_blobs{process="core"})) > 0
          and min by (cluster) (sos_member_reachable) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No member within reach has {{ $value }} blobs: their objects cannot be read"
          action: "Start the members that are away with their data directories, never with empty ones; sos doctor."
      - alert: SosWarnings
        # Catalogs that differ, a file that was removed under its node, replicas that cannot be read, a quarantine, ...
        expr: sos_warnings > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a warning for a person, if only to delete a quarantine"
          action: "sos doctor on that node says what to do."
      - alert: SosGatewaysDie
        expr: increase(sos_gateways_lost_total[1h]) > 2
        labels: {severity: ticket}
        annotations:
          summary: "Gateways of {{ $labels.instance }} end again and again, and with them their requests"
          action: "Its log says how; if they are killed, see dmesg and give the node more memory."
      - alert: SosElections
        expr: delta(max by (cluster) (sos_raft_term{process="core"})[10m:15s]) > 5
        labels: {severity: ticket}
        annotations:
          summary: "More than five elections in ten minutes"
          action: "A node or its network stalls: compare sos_barrier_seconds and the disks of the nodes."
      - alert: SosRequestErrors
        # 501 answers a request for a feature that SOS does not have; the cluster is healthy.
        expr: >
          sum by (cluster) (rate(sos_s3_requests_total{status=~"5..",status!="501"}[5m]))
          / sum by (cluster) (rate(sos_s3_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "More than 1 % of the requests fail"
          action: "sos doctor; the message of a 503 says which node refuses, and why."
      - alert: SosSlowRequests
        expr: >
          histogram_quantile(0.99, sum by (cluster, le) (rate(sos_s3_request_seconds_bucket{operation=~"GetObject|HeadObject|PutObject"}[5m]))) > 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "p99 of object requests is over one second (large objects count too)"
          action: "Compare with sos_barrier_seconds: high there means the network or a stalled leader, else disks."
