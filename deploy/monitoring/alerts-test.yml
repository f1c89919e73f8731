# promtool test rules deploy/monitoring/alerts-test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  # One Prometheus watches two clusters, and all nodes of one disappear. The alert fires until a node returns, for a week at most.
  - interval: 15s
    input_series:
      - {series: 'unanimo_coordinator_is_leader{cluster="gone"}', values: 1x40 stale}
      - {series: 'unanimo_coordinator_is_leader{cluster="healthy"}', values: 1x500}
    alert_rule_test:
      - {alertname: UnanimoNoLeader, eval_time: 10m}
      - alertname: UnanimoNoLeader
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: page, cluster: gone}
            exp_annotations:
              summary: No node leads, so no transaction starts or ends.
              action: >-
                Start the nodes that are down. If a majority is permanently lost, see "Lost majority" in docs/operations/runbook.md.
                If the cluster was removed or relabelled on purpose, silence this alert for a week.
  # After an outage or a restore the watermark lags far behind for a long time, although cluster time advances.
  - interval: 1m
    input_series:
      - {series: 'unanimo_coordinator_retention_seconds{cluster="restored"}', values: 86400x60}
      - {series: 'unanimo_coordinator_watermark_age_seconds{cluster="restored"}', values: 100000+60x60}
      - {series: 'unanimo_coordinator_cluster_time_still_seconds{cluster="restored"}', values: 5x60}
      - {series: 'unanimo_coordinator_cluster_time_still_seconds{cluster="standing"}', values: 0+60x60}
    alert_rule_test:
      - alertname: UnanimoClusterTimeStands
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: standing}
            exp_annotations:
              summary: Cluster time stands still, so nothing is forgotten and the disks fill.
              action: Compare the clocks of the nodes.
  # A relay and a consumer cannot reach their broker.
  - interval: 1m
    input_series:
      - {series: 'unanimo_relay_unavailable_topics{instance="relay"}', values: 3x60}
      - {series: 'unanimo_consumer_broker_unavailable{consumer="billing", instance="a"}', values: 1x60}
    alert_rule_test:
      - {alertname: UnanimoBrokerUnavailable, eval_time: 30s}
      - alertname: UnanimoBrokerUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: page, instance: relay}
            exp_annotations:
              summary: Messages wait at relay, because the broker is unavailable or a queue is full.
              action: Its log has the reason.
          - exp_labels: {severity: page, consumer: billing, instance: a}
            exp_annotations:
              summary: Messages wait at a, because the broker is unavailable or a queue is full.
              action: Its log has the reason.
  # Certificates for three days: one is due for renewal, and one is not.
  - interval: 1m
    input_series:
      - {series: 'unanimo_coordinator_certificate_remaining_seconds{instance="fresh"}', values: 172800x10}
      - {series: 'unanimo_coordinator_certificate_renewal_seconds{instance="fresh"}', values: 86400x10}
      - {series: 'unanimo_coordinator_certificate_remaining_seconds{instance="due"}', values: 86400x10}
      - {series: 'unanimo_coordinator_certificate_renewal_seconds{instance="due"}', values: 0+0x10}
    alert_rule_test:
      - alertname: UnanimoCertificateExpires
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, instance: due}
            exp_annotations:
              summary: The certificate of due expires in 1d 0h 0m 0s.
              action: >-
                Renew it, for example with `unanimo cert node ID --replace` or `unanimo cert participant NAME --replace`. No restart is needed.
  # Messages wait for an operator.
  - interval: 1m
    input_series:
      - {series: 'unanimo_relay_stopped_keys{instance="relay"}', values: 1x60}
      - {series: 'unanimo_consumer_blocked_keys{consumer="billing", instance="a"}', values: 2x60}
      - {series: 'unanimo_consumer_blocked_keys{consumer="billing", instance="b"}', values: 2x60}
    alert_rule_test:
      - alertname: UnanimoMessagesRefused
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, instance: relay}
            exp_annotations:
              summary: 'Keys that wait behind a message that the broker has permanently refused: 1.'
              action: '`unanimo messages list` names them: see "Commands" in docs/reference/messages.md.'
      - {alertname: UnanimoMessagesSetAside, eval_time: 25m}
      - alertname: UnanimoMessagesSetAside
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, consumer: billing}
            exp_annotations:
              summary: 'Keys that wait behind a message that the consumer billing cannot handle: 2.'
              action: '`unanimo messages list` names them: see "Commands" in docs/reference/messages.md.'
  # Three outboxes: the first has only standby relays, the second has lost its relays, and the third has an active one.
  - interval: 15s
    input_series:
      - {series: 'unanimo_relay_active{job="idle", instance="a"}', values: 0+0x500}
      - {series: 'unanimo_relay_active{job="idle", instance="b"}', values: 0+0x500}
      - {series: 'unanimo_relay_active{job="gone", instance="c"}', values: 1x40 stale}
      - {series: 'unanimo_relay_active{job="works", instance="d"}', values: 1x500}
      - {series: 'unanimo_relay_active{job="works", instance="e"}', values: 0+0x500}
    alert_rule_test:
      - {alertname: UnanimoNoRelay, eval_time: 30s}
      - alertname: UnanimoNoRelay
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: page, job: gone}
            exp_annotations:
              summary: No relay of gone works, so its messages stay in the outbox.
              action: &no_relay >-
                Start a relay. If one runs, it does not reach its database: its log has the reason.
                If the relays were removed or relabelled on purpose, silence this alert for a week.
          - exp_labels: {severity: page, job: idle}
            exp_annotations:
              summary: No relay of idle works, so its messages stay in the outbox.
              action: *no_relay
  # A node has refused connections.
  - interval: 1m
    input_series:
      - {series: 'unanimo_coordinator_connections_refused_total{instance="full"}', values: 0+0x10 5x50}
      - {series: 'unanimo_coordinator_connections_refused_total{instance="other"}', values: 0+0x60}
    alert_rule_test:
      - {alertname: UnanimoConnectionsRefused, eval_time: 9m}
      - alertname: UnanimoConnectionsRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: full}
            exp_annotations:
              summary: full refuses connections, because too many are open.
              action: >-
                Its log names a caller. Find out who opens so many connections, or raise the limit of file descriptors
                (`LimitNOFILE=` of systemd).
  # Refusals and slow writes for a minute in one cluster, and continuously in another. Their nodes have the same name.
  - interval: 15s
    input_series:
      - series: 'unanimo_coordinator_refusals_total{cluster="burst", instance="a", call="submit", reason="OVERLOADED"}'
        values: 0+0x39 1+1x3 4+0x40
      - series: 'unanimo_coordinator_refusals_total{cluster="lasting", instance="a", call="submit", reason="OVERLOADED"}'
        values: 0+0x39 1+1x44
      - {series: 'unanimo_coordinator_log_sync_seconds_bucket{cluster="burst", instance="a", le="0.2"}', values: 1+1x39 40+0x3 41+1x40}
      - {series: 'unanimo_coordinator_log_sync_seconds_bucket{cluster="burst", instance="a", le="0.5"}', values: 1+1x84}
      - {series: 'unanimo_coordinator_log_sync_seconds_bucket{cluster="burst", instance="a", le="+Inf"}', values: 1+1x84}
      - {series: 'unanimo_coordinator_log_sync_seconds_bucket{cluster="lasting", instance="a", le="0.2"}', values: 0+0x84}
      - {series: 'unanimo_coordinator_log_sync_seconds_bucket{cluster="lasting", instance="a", le="0.5"}', values: 1+1x84}
      - {series: 'unanimo_coordinator_log_sync_seconds_bucket{cluster="lasting", instance="a", le="+Inf"}', values: 1+1x84}
    alert_rule_test:
      - alertname: UnanimoOverloaded
        eval_time: 15m15s
        exp_alerts:
          - exp_labels: {severity: warning, cluster: lasting, instance: a, call: submit}
            exp_annotations:
              summary: a refuses calls of submit, because a limit is reached.
              action: Find the slow or unreachable participant or node before you raise the limit.
      - alertname: UnanimoDiskSlow
        eval_time: 15m15s
        exp_alerts:
          - exp_labels: {severity: warning, cluster: lasting, instance: a}
            exp_annotations:
              summary: Forced writes of a take up to 497ms.
              action: Transactions wait for the disks of a majority. Another workload may share this disk, or it is failing.
  # The databases of participants, relays and consumers fail, either once or continuously.
  - interval: 1m
    input_series:
      - {series: 'unanimo_postgres_failed_sweeps_total{participant="once"}', values: 0x7 1x5}
      - {series: 'unanimo_postgres_failed_sweeps_total{participant="orders"}', values: 0+1x12}
      - {series: 'unanimo_mariadb_failed_sweeps_total{participant="stock"}', values: 0+1x12}
      - {series: 'unanimo_relay_failed_sessions_total{instance="once"}', values: 0x7 1x5}
      - {series: 'unanimo_relay_failed_sessions_total{instance="orders"}', values: 0+1x12}
      - {series: 'unanimo_consumer_stalled_messages{consumer="once"}', values: 0x9 1 0}
      - {series: 'unanimo_consumer_stalled_messages{consumer="orders"}', values: 3x12}
    alert_rule_test:
      - alertname: UnanimoSweepFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, participant: orders}
            exp_annotations:
              summary: Participant orders cannot check its database, so lost and old promises may raise no alert.
              action: Its log has the reason.
          - exp_labels: {severity: warning, participant: stock}
            exp_annotations:
              summary: Participant stock cannot check its database, so lost and old promises may raise no alert.
              action: Its log has the reason.
      - alertname: UnanimoRelayFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: page, instance: orders}
            exp_annotations:
              summary: The database sessions of a relay at orders keep failing, so messages may stay in the outbox.
              action: Its log has the reason.
      - alertname: UnanimoConsumerStalled
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: page, consumer: orders}
            exp_annotations:
              summary: Messages of the consumer orders wait for its database.
              action: Its log has the reason.

  # A large table has a reserve of more than a tenth of its disk.
  - interval: 1m
    input_series:
      - {series: 'unanimo_coordinator_disk_size_bytes{instance="large"}', values: 100x10}
      - {series: 'unanimo_coordinator_disk_available_bytes{instance="large"}', values: 40x4 30x5}
      - {series: 'unanimo_coordinator_disk_reserve_bytes{instance="large"}', values: 25x10}
    alert_rule_test:
      - {alertname: UnanimoDiskFull, eval_time: 4m}
      - alertname: UnanimoDiskFull
        eval_time: 8m
        exp_alerts:
          - exp_labels: {instance: large, severity: page}
            exp_annotations:
              summary: 30% of the disk of large is free. Below the node's reserve, the cluster refuses new transactions.
              action: Make room, or shorten the retention window (`unanimo set-retention`).
