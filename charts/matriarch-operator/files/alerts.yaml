# The rules of the chart's PrometheusRule. Prometheus can also load this file as it is.
groups:
  - name: matriarch
    rules:
      - alert: MatriarchNoLeader
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="Ready", status!="True", reason=~"NoMaster|RoutePending|RecordLost|RecordOutdated|VolumeFaulty|CannotInitialise|Upgrading|Unknown"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.postgres_cluster }} is not known to accept writes"
          runbook_url: docs/alerts.md#matriarchnoleader
      - alert: MatriarchElectionWaits
        expr: >-
          max by (namespace, postgres_cluster, pod, member) (matriarch_agent_election_awaits) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.postgres_cluster }} elects no leader until {{ $labels.member }} is back"
          description: "If it cannot return, give up the commits that only it may have: kubectl matriarch promote {{ $labels.pod }} -n {{ $labels.namespace }} --allow-data-loss"
          runbook_url: docs/alerts.md#matriarchelectionwaits
      - alert: MatriarchCommitsWait
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_agent_commit_stall_seconds) >= 15
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Commits in {{ $labels.namespace }}/{{ $labels.postgres_cluster }} wait, because too few standbys acknowledge them"
          runbook_url: docs/alerts.md#matriarchcommitswait
      - alert: MatriarchNoQuorum
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="QuorumAvailable", status="False", reason="NoQuorum"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.postgres_cluster }} has too few standbys, so commits wait or have no second copy"
          runbook_url: docs/alerts.md#matriarchnoquorum
      - alert: MatriarchTokenRefused
        expr: >-
          max by (namespace, postgres_cluster, pod) (matriarch_agent_identity_refused) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The API server refuses the token of {{ $labels.namespace }}/{{ $labels.pod }}, so it cannot become the primary"
          runbook_url: docs/alerts.md#matriarchtokenrefused
      - alert: MatriarchDegraded
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="Degraded", status="True"})
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.postgres_cluster }} has a member that is missing or reports a problem"
          runbook_url: docs/alerts.md#matriarchdegraded
      - alert: MatriarchSpecNotApplied
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="SpecValid", status="False"})
          or max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="RollOutHalted", status="True"})
          or (max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="UpgradeBlocked", status="True"})
          and on (namespace, postgres_cluster) matriarch_operator_cluster_condition{type=~"Reconciling|Stalled", status="True"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.postgres_cluster }} does not run as its spec says"
          runbook_url: docs/alerts.md#matriarchspecnotapplied
      - alert: MatriarchUpdateBlocked
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="UpdateBlocking", status="True"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.postgres_cluster }} keeps a new image from other clusters"
          runbook_url: docs/alerts.md#matriarchupdateblocked
      - alert: MatriarchStandbySiteNotCurrent
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="StandbySiteCurrent", status!="True"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the standby site of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} does not keep up"
          runbook_url: docs/alerts.md#matriarchstandbysitenotcurrent
      - alert: MatriarchReplicationLag
        expr: >-
          max by (namespace, postgres_cluster, pod) (matriarch_agent_lag_bytes) > 128 * 2^20
          unless on (namespace, pod) matriarch_agent_replay_delay_seconds
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} has over 128 MiB of WAL to replay, or as the leader to send"
          runbook_url: docs/alerts.md#matriarchreplicationlag
      - alert: MatriarchVolumeFaulty
        expr: >-
          max by (namespace, postgres_cluster, pod, fault) (matriarch_agent_volume_fault) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The volume of {{ $labels.namespace }}/{{ $labels.pod }} has the fault {{ $labels.fault }}"
          runbook_url: docs/alerts.md#matriarchvolumefaulty
      - alert: MatriarchVolumeFilling
        expr: >-
          min by (namespace, postgres_cluster, pod) (matriarch_agent_volume_free_bytes / (matriarch_agent_volume_size_bytes > 0)) < 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The volume of {{ $labels.namespace }}/{{ $labels.pod }} is over 85 % full"
          runbook_url: docs/alerts.md#matriarchvolumefilling
      - alert: MatriarchStorageLow
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="StorageLow", status="True"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A volume of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} is 80 % full and does not grow"
          runbook_url: docs/alerts.md#matriarchstoragelow
      - alert: MatriarchConnectionsNearLimit
        expr: >-
          sum by (namespace, postgres_cluster, pod) (pg_stat_database_numbackends{postgres_cluster!=""})
          / max by (namespace, postgres_cluster, pod) (pg_settings_max_connections) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} uses over 90 % of max_connections"
          runbook_url: docs/alerts.md#matriarchconnectionsnearlimit
      - alert: MatriarchTransactionIdAge
        expr: >-
          max by (namespace, postgres_cluster) ({__name__=~"pg_database_wraparound_age_dat(frozenxid|minmxid)_seconds", postgres_cluster!=""}) > 1e9
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.postgres_cluster }} has used half of the transaction ids that it may use before writes stop"
          runbook_url: docs/alerts.md#matriarchtransactionidage
      - alert: MatriarchBackupFailing
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="BackupHealthy", status="False", reason!~"FirstBackup|Stopped"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Backups or the WAL archive of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} fail"
          runbook_url: docs/alerts.md#matriarchbackupfailing
      - alert: MatriarchArchiveIncomplete
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_agent_archive_lag_seconds) > 900
          or max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="ArchiveGap", status="True"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The latest writes of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} could not be restored"
          runbook_url: docs/alerts.md#matriarcharchiveincomplete
      - alert: MatriarchRestoreDrillFailed
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="RestoreDrillPassed", status="False", reason="RestoreDrillFailed"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last restore drill of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} has failed"
          runbook_url: docs/alerts.md#matriarchrestoredrillfailed
      - alert: MatriarchCertificatesInvalid
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="CertificatesValid", status="False", reason!="RenewalOverdue"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A certificate of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} is missing, expired or unusable"
          runbook_url: docs/alerts.md#matriarchcertificatesinvalid
      - alert: MatriarchCertificateExpiresSoon
        expr: >-
          min by (namespace, postgres_cluster) (matriarch_operator_certificate_expiry_timestamp_seconds{certificate!="user"}) - time() < 21 * 86400
          or max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="CertificatesValid", reason="RenewalOverdue"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} was not renewed in time"
          runbook_url: docs/alerts.md#matriarchcertificateexpiressoon
      - alert: MatriarchProxyNotReady
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="ProxyReady", status="False", reason!~"Draining|Importing|Stopped"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.postgres_cluster }} has fewer session proxies than its spec asks for"
          runbook_url: docs/alerts.md#matriarchproxynotready
      - alert: MatriarchLogicalSlotLost
        expr: >-
          max by (namespace, postgres_cluster, slot) (matriarch_agent_logical_slot_lost) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The logical slot {{ $labels.slot }} of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} is lost"
          runbook_url: docs/alerts.md#matriarchlogicalslotlost
      - alert: MatriarchLogicalSlotAtRisk
        expr: >-
          max by (namespace, postgres_cluster) (matriarch_operator_cluster_condition{type="LogicalSlotsProtected", status="False", reason=~"SlotNotReady|SlotNearLimit"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A logical slot of {{ $labels.namespace }}/{{ $labels.postgres_cluster }} could be lost"
          runbook_url: docs/alerts.md#matriarchlogicalslotatrisk
      - alert: MatriarchOperatorDown
        expr: >-
          absent(matriarch_operator_leading == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No operator leads, so most other alerts of Matriarch cannot fire"
          runbook_url: docs/alerts.md#matriarchoperatordown
