# Alert rules for Prometheus: name this file in `rule_files`, and scrape the metrics port of every node and service.
# Each alert includes its remedy; `severity: page` needs an immediate response. If one Prometheus watches several clusters, give their
# targets the label `cluster`. If you use only messages, and run no coordinators, delete UnanimoNoLeader.
groups:
  - name: unanimo
    rules:
      - alert: UnanimoNodeSilent
        expr: max by (cluster, node) (unanimo_coordinator_peer_silent_seconds) > 15
        labels: {severity: warning}
        annotations:
          summary: The leader has not heard from node {{ $labels.node }} for {{ $value | humanizeDuration }}.
          action: Start it, or replace it before another loss takes the majority (docs/operations/nodes.md).
      - alert: UnanimoNoLeader
        # The last clause fires if one of several clusters is completely down, or if Prometheus cannot reach it.
        expr: >-
          sum by (cluster) (unanimo_coordinator_is_leader) < 1 or absent(unanimo_coordinator_is_leader) or
          count by (cluster) (last_over_time(unanimo_coordinator_is_leader[1w])) unless
          count by (cluster) (unanimo_coordinator_is_leader)
        for: 15s
        labels: {severity: page}
        annotations:
          summary: No node leads, so no transaction starts or ends.
          action: >-
            Start the nodes that are down. If a majority is permanently lost, see "Lost majority" in docs/operations/runbook.md.
            If the cluster was removed or relabelled on purpose, silence this alert for a week.
      - alert: UnanimoNodeCutOff
        expr: unanimo_coordinator_leader_known == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} knows no leader."
          action: It is disconnected or was removed, or a majority is down. Its log and `unanimo status` say which.
      - alert: UnanimoLeaderChanges
        expr: increase(unanimo_coordinator_leader_changes_total[10m]) > 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} new leaders in ten minutes."
          action: Disks or the network stall for longer than raft.election_min_ms. See unanimo_coordinator_log_sync_seconds.
      - alert: UnanimoNodeBehind
        expr: unanimo_coordinator_unapplied_entries > 100000 or max by (cluster, node) (unanimo_coordinator_peer_lag_entries) > 100000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node is {{ $value | humanize }} log entries behind.
          action: Its disk, processor or network is too slow, or it has just started.
      - alert: UnanimoParticipantFailing
        expr: max by (cluster, participant) (unanimo_coordinator_participant_failing) == 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: Calls to participant {{ $labels.participant }} fail.
          action: See "Failing participants" in docs/operations/runbook.md.
      - alert: UnanimoParticipantAddressFailing
        expr: max by (cluster, participant) (unanimo_coordinator_participant_addresses_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} addresses of participant {{ $labels.participant }} get no calls; its other addresses get them instead."
          action: A process of the service hangs or is unreachable, and the service still lists it.
      - alert: UnanimoParticipantNotRegistered
        expr: unanimo_participant_registered == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Participant {{ $labels.participant }} promises nothing, because no coordinator has confirmed its start.
          action: Its log has the reason.
      - alert: UnanimoTransactionWaits
        expr: unanimo_coordinator_oldest_completing_seconds > 30 or unanimo_coordinator_oldest_in_flight_seconds > 30
        labels: {severity: warning}
        annotations:
          summary: A transaction has waited for {{ $value | humanizeDuration }}.
          action: See "Stuck transactions" in docs/operations/runbook.md.
      - alert: UnanimoBranchInDoubt
        expr: >-
          unanimo_participant_oldest_in_doubt_seconds > 15 or unanimo_postgres_oldest_prepared_seconds > 15 or
          unanimo_mariadb_oldest_promise_seconds > 15
        labels: {severity: page}
        annotations:
          summary: A branch at {{ $labels.participant }} has kept its locks for {{ $value | humanizeDuration }} without a decision.
          action: See "Stuck transactions" in docs/operations/runbook.md.
      - alert: UnanimoBranchStuck
        expr: unanimo_participant_stuck_branches > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.participant }} cannot carry out {{ $value }} known decisions."
          action: See "Branches changed by hand" in docs/operations/runbook.md.
      - alert: UnanimoPromiseLost
        # A participant without a data folder finds a lost promise only at its Commit. Then UnanimoBranchStuck or UnanimoRuleBroken fires.
        expr: unanimo_postgres_lost_promises > 0 or unanimo_mariadb_lost_promises > 0 or unanimo_postgres_reappeared_transactions > 0 or unanimo_mariadb_reappeared_transactions > 0
        labels: {severity: page}
        annotations:
          summary: The database of {{ $labels.participant }} has lost or brought back {{ $value }} promises.
          action: See "Branches changed by hand" in docs/operations/runbook.md.
      - alert: UnanimoSweepFailing
        expr: increase(unanimo_postgres_failed_sweeps_total[3m]) > 0 or increase(unanimo_mariadb_failed_sweeps_total[3m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Participant {{ $labels.participant }} cannot check its database, so lost and old promises may raise no alert.
          action: Its log has the reason.
      - alert: UnanimoRuleBroken
        expr: >-
          unanimo_coordinator_alarms_total > 0 or unanimo_participant_violations_total > 0 or
          unanimo_participant_journal_damages_total > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has seen a broken rule of the protocol, or a damaged journal."
          action: See "Alarms" in docs/operations/runbook.md before you restart anything.
      - alert: UnanimoOverloaded
        # The range is shorter than `for`, here and in similar rules: otherwise a short burst fires the alert minutes after its end.
        expr: sum by (cluster, instance, call) (rate(unanimo_coordinator_refusals_total{reason="OVERLOADED"}[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses calls of {{ $labels.call }}, because a limit is reached."
          action: Find the slow or unreachable participant or node before you raise the limit.
      - alert: UnanimoDiskFull
        expr: >-
          unanimo_coordinator_disk_available_bytes / unanimo_coordinator_disk_size_bytes < 0.1
          or (unanimo_coordinator_disk_available_bytes / unanimo_coordinator_disk_size_bytes
          and unanimo_coordinator_disk_available_bytes < 1.25 * unanimo_coordinator_disk_reserve_bytes)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free. Below the node's reserve, the cluster refuses new transactions."
          action: Make room, or shorten the retention window (`unanimo set-retention`).
      - alert: UnanimoDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (cluster, instance, le) (rate(unanimo_coordinator_log_sync_seconds_bucket[3m]))) > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Forced writes of {{ $labels.instance }} take up to {{ $value | humanizeDuration }}.
          action: Transactions wait for the disks of a majority. Another workload may share this disk, or it is failing.
      - alert: UnanimoClusterTimeStands
        expr: min by (cluster) (unanimo_coordinator_cluster_time_still_seconds) > 300
        labels: {severity: warning}
        annotations:
          summary: Cluster time stands still, so nothing is forgotten and the disks fill.
          action: Compare the clocks of the nodes.
      - alert: UnanimoMessagesRefused
        expr: unanimo_relay_stopped_keys > 0
        labels: {severity: warning}
        annotations:
          summary: "Keys that wait behind a message that the broker has permanently refused: {{ $value }}."
          action: "`unanimo messages list` names them: see \"Commands\" in docs/reference/messages.md."
      - alert: UnanimoNoRelay
        # The relays of an outbox need a `job` of their own. The last clause fires if none of them reports metrics.
        expr: >-
          sum by (cluster, job) (unanimo_relay_active) < 1 or
          count by (cluster, job) (last_over_time(unanimo_relay_active[1w])) unless
          count by (cluster, job) (unanimo_relay_active)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: No relay of {{ $labels.job }} works, so its messages stay in the outbox.
          action: >-
            Start a relay. If one runs, it does not reach its database: its log has the reason.
            If the relays were removed or relabelled on purpose, silence this alert for a week.
      - alert: UnanimoRelayFailing
        expr: increase(unanimo_relay_failed_sessions_total[3m]) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: The database sessions of a relay at {{ $labels.instance }} keep failing, so messages may stay in the outbox.
          action: Its log has the reason.
      - alert: UnanimoBrokerUnavailable
        expr: unanimo_relay_unavailable_topics > 0 or unanimo_consumer_broker_unavailable > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Messages wait at {{ $labels.instance }}, because the broker is unavailable or a queue is full.
          action: Its log has the reason.
      - alert: UnanimoConsumerStalled
        # `for` exceeds the duration of a handler's attempts, because a message counts as stalled until it is settled.
        expr: unanimo_consumer_stalled_messages > 0
        for: 3m
        labels: {severity: page}
        annotations:
          summary: Messages of the consumer {{ $labels.consumer }} wait for its database.
          action: Its log has the reason.
      - alert: UnanimoMessagesSetAside
        # No alert in the first 30 minutes, because the consumer retries the messages.
        expr: max by (cluster, consumer) (unanimo_consumer_blocked_keys) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Keys that wait behind a message that the consumer {{ $labels.consumer }} cannot handle: {{ $value }}."
          action: "`unanimo messages list` names them: see \"Commands\" in docs/reference/messages.md."
      - alert: UnanimoCertificateExpires
        # A certificate valid for under 90 days is due for renewal in its last third.
        expr: >-
          unanimo_coordinator_certificate_remaining_seconds < 30 * 86400
          unless unanimo_coordinator_certificate_renewal_seconds > 0 or
          unanimo_participant_certificate_remaining_seconds < 30 * 86400
          unless unanimo_participant_certificate_renewal_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          action: Renew it, for example with `unanimo cert node ID --replace` or `unanimo cert participant NAME --replace`. No restart is needed.
      - alert: UnanimoCertificateUnusable
        expr: >-
          increase(unanimo_coordinator_certificate_reloads_failed_total[1h]) > 0 or
          increase(unanimo_participant_certificate_reloads_failed_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the changed files of its certificate folder."
          action: The earlier ones stay in use until they expire. The log names the file.
      - alert: UnanimoVersionsDiffer
        expr: count by (cluster) (count by (cluster, version, commit) (unanimo_build_info)) > 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: The nodes have run {{ $value }} versions for a day.
          action: Finish the upgrade (docs/operations/upgrade.md).
      - alert: UnanimoConnectionsRefused
        # Nodes refuse connections long before their file descriptors run out.
        expr: increase(unanimo_coordinator_connections_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections, because too many are open."
          action: >-
            Its log names a caller. Find out who opens so many connections, or raise the limit of file descriptors
            (`LimitNOFILE=` of systemd).
      - alert: UnanimoTooManyFiles
        expr: process_open_fds / process_max_fds > 0.7 and on (instance) unanimo_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its file descriptors."
          action: Raise the limit (`LimitNOFILE=` of systemd), or find the caller that opens so many connections.
