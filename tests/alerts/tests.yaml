# Tests of the chart's alerts, for `promtool test rules`. Each alert is silent just before its wait is over, and then fires alone.
rule_files: [../../charts/matriarch-operator/files/alerts.yaml]
evaluation_interval: 30s
tests:
  - name: what needs no person fires nothing
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Ready",status="False",reason="Stopped"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Ready",status="False",reason="Initialising"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Degraded",status="False",reason="AllHealthy"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="BackupHealthy",status="False",reason="FirstBackup"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="ProxyReady",status="False",reason="Draining"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="CertificatesValid",status="True",reason="Rotating"}', values: 1x60}
      - {series: 'matriarch_agent_lag_bytes{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 900000000x60}
      - {series: 'matriarch_agent_replay_delay_seconds{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 3600x60}
      - {series: 'matriarch_agent_volume_free_bytes{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 0x60}
      - {series: 'matriarch_agent_volume_size_bytes{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 0x60}
      - {series: 'pg_database_wraparound_age_datfrozenxid_seconds{job="another-exporter"}', values: 1200000000x60}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: []
  - name: MatriarchNoLeader
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Ready",status="False",reason="NoMaster"}', values: 1 stale}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Ready",status="Unknown",reason="RecordLost"}', values: _ 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MatriarchNoLeader"}', value: 1}]
  - name: MatriarchElectionWaits
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_agent_election_awaits{namespace="a",postgres_cluster="pg",pod="pg-1",member="pg-2"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MatriarchElectionWaits"}', value: 1}]
    alert_rule_test:
      - alertname: MatriarchElectionWaits
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, postgres_cluster: pg, pod: pg-1, member: pg-2}
            exp_annotations:
              summary: a/pg elects no leader until pg-2 is back
              description: "If it cannot return, give up the commits that only it may have: kubectl matriarch promote pg-1 -n a --allow-data-loss"
              runbook_url: docs/alerts.md#matriarchelectionwaits
  - name: MatriarchCommitsWait
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_agent_commit_stall_seconds{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 15+60x60}
      - {series: 'matriarch_agent_commit_stall_seconds{namespace="busy",postgres_cluster="pg",pod="pg-0"}', values: 3x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MatriarchCommitsWait"}', value: 1}]
  - name: MatriarchTokenRefused
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_agent_identity_refused{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 1x60}
      - {series: 'matriarch_agent_identity_refused{namespace="a",postgres_cluster="pg",pod="pg-1"}', values: 0x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m30s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchTokenRefused"}', value: 1}]
  - name: MatriarchVolumeFaulty
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_agent_volume_fault{namespace="a",postgres_cluster="pg",pod="pg-0",fault="IoError"}', values: 1x60}
      - {series: 'matriarch_agent_volume_fault{namespace="a",postgres_cluster="pg",pod="pg-0",fault="Stalled"}', values: 0x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MatriarchVolumeFaulty"}', value: 1}]
  - name: MatriarchNoQuorum
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="QuorumAvailable",status="False",reason="NoQuorum"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 270s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchNoQuorum"}', value: 1}]
  - name: MatriarchDegraded
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Degraded",status="True",reason="MembersMissing"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 1770s
        exp_samples: []
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="MatriarchDegraded"}', value: 1}]
  - name: MatriarchStorageLow
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="StorageLow",status="True",reason="LimitReached"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="b",postgres_cluster="pg",type="StorageLow",status="False",reason="Expanding"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 270s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchStorageLow"}', value: 1}]
  - name: MatriarchSpecNotApplied
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="RollOutHalted",status="True",reason="FirstMemberUnhealthy"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 570s
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MatriarchSpecNotApplied"}', value: 1}]
  - name: MatriarchUpdateBlocked
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="UpdateBlocking",status="True",reason="FirstMemberUnhealthy"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 570s
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MatriarchUpdateBlocked"}', value: 1}]
  - name: MatriarchStandbySiteNotCurrent
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="StandbySiteCurrent",status="False",reason="Behind"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 570s
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MatriarchStandbySiteNotCurrent"}', value: 1}]
  - name: MatriarchReplicationLag
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_agent_lag_bytes{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 200000000x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 570s
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MatriarchReplicationLag"}', value: 1}]
  - name: MatriarchVolumeFilling
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_agent_volume_free_bytes{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 10x60}
      - {series: 'matriarch_agent_volume_size_bytes{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 100x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 270s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchVolumeFilling"}', value: 1}]
  - name: MatriarchConnectionsNearLimit
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'pg_stat_database_numbackends{namespace="a",postgres_cluster="pg",pod="pg-0",datname="a"}', values: 50x60}
      - {series: 'pg_stat_database_numbackends{namespace="a",postgres_cluster="pg",pod="pg-0",datname="b"}', values: 45x60}
      - {series: 'pg_settings_max_connections{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 100x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 270s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchConnectionsNearLimit"}', value: 1}]
  - name: MatriarchTransactionIdAge
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'pg_database_wraparound_age_datfrozenxid_seconds{namespace="a",postgres_cluster="pg",pod="pg-0",datname="a"}', values: 1200000000x60}
      - {series: 'pg_database_wraparound_age_datminmxid_seconds{namespace="a",postgres_cluster="pg",pod="pg-0",datname="a"}', values: 5x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 870s
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MatriarchTransactionIdAge"}', value: 1}]
  - name: MatriarchBackupFailing
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="BackupHealthy",status="False",reason="BackupFails"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 870s
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MatriarchBackupFailing"}', value: 1}]
  - name: MatriarchArchiveIncomplete
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_agent_archive_lag_seconds{namespace="a",postgres_cluster="pg",pod="pg-0"}', values: 1000x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 270s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchArchiveIncomplete"}', value: 1}]
  - name: MatriarchRestoreDrillFailed
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="RestoreDrillPassed",status="False",reason="RestoreDrillFailed"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 270s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchRestoreDrillFailed"}', value: 1}]
  - name: MatriarchCertificatesInvalid
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="CertificatesValid",status="False",reason="CertificateRefused"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 270s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchCertificatesInvalid"}', value: 1}]
  - name: MatriarchCertificateExpiresSoon
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_certificate_expiry_timestamp_seconds{namespace="a",postgres_cluster="pg",certificate="peer"}', values: 1728000x60}
      - {series: 'matriarch_operator_certificate_expiry_timestamp_seconds{namespace="b",postgres_cluster="pg",certificate="peer"}', values: 1900800x60}
      - {series: 'matriarch_operator_certificate_expiry_timestamp_seconds{namespace="b",postgres_cluster="pg",certificate="user"}', values: 86400x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="c",postgres_cluster="pg",type="CertificatesValid",status="False",reason="RenewalOverdue"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 870s
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="MatriarchCertificateExpiresSoon"}', value: 2}]
  - name: a long import fires nothing
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Ready",status="False",reason="Initialising"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Degraded",status="False",reason="Importing"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="ProxyReady",status="False",reason="Importing"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 1h
        exp_samples: []
  - name: MatriarchProxyNotReady
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="ProxyReady",status="False",reason="ProxiesMissing"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 570s
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MatriarchProxyNotReady"}', value: 1}]
  - name: MatriarchLogicalSlotLost
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_agent_logical_slot_lost{namespace="a",postgres_cluster="pg",pod="pg-0",slot="feed"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
        exp_samples: []
      - expr: *firing
        eval_time: 1m
        exp_samples: [{labels: '{alertname="MatriarchLogicalSlotLost"}', value: 1}]
  - name: MatriarchLogicalSlotAtRisk
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="LogicalSlotsProtected",status="False",reason="SlotNearLimit"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 570s
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MatriarchLogicalSlotAtRisk"}', value: 1}]
  - name: MatriarchOperatorDown
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 0x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 270s
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="MatriarchOperatorDown"}', value: 1}]
  - name: a major upgrade that is blocked, and one whose pause does not end
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="UpgradeBlocked",status="True",reason="Backup"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="Reconciling",status="True",reason="Backup"}', values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="b",postgres_cluster="pg",type="Ready",status="False",reason="Upgrading"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="MatriarchNoLeader"}', value: 1}, {labels: '{alertname="MatriarchSpecNotApplied"}', value: 1}]
  - name: a mere check for a major upgrade that finds obstacles
    interval: 1m
    input_series:
      - {series: matriarch_operator_leading, values: 1x60}
      - {series: 'matriarch_operator_cluster_condition{namespace="a",postgres_cluster="pg",type="UpgradeBlocked",status="True",reason="Backup"}', values: 1x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
