# Prometheus rules for programs that use orbit_net: name this file under rule_files. docs/reference/metrics.md
# says what each metric is. The nodes of one cluster must be one job.
groups:
  - name: orbit_net calls
    rules:
      # Server errors only, not invalid requests. The library's own streams last as long as their connections, and are left out.
      - record: job_method:grpc_server_call_errors:ratio_rate5m
        expr: sum by (job, grpc_method) (rate(grpc_server_call_duration_seconds_count{grpc_method!~"(orbit|grpc.health).*/(OpenStream|Exchange|ReadStates|Watch)", grpc_status=~"UNKNOWN|DEADLINE_EXCEEDED|RESOURCE_EXHAUSTED|INTERNAL|UNAVAILABLE|DATA_LOSS"}[5m])) / sum by (job, grpc_method) (rate(grpc_server_call_duration_seconds_count[5m]))
      - record: job_method:grpc_server_call_duration_seconds:p99_rate5m
        expr: histogram_quantile(0.99, sum by (job, grpc_method, le) (rate(grpc_server_call_duration_seconds_bucket{grpc_method!~"(orbit|grpc.health).*/(OpenStream|Exchange|ReadStates|Watch)"}[5m])))
      - alert: OrbitCallsFail
        expr: job_method:grpc_server_call_errors:ratio_rate5m > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.grpc_method }} of {{ $labels.job }} fails: {{ $value | humanizePercentage }} of its calls"
          description: Look for the statuses on the dashboard of calls, and for the reason in the log of the server.
      - alert: OrbitCallsSlow
        expr: job_method:grpc_server_call_duration_seconds:p99_rate5m > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.grpc_method }} of {{ $labels.job }} is slow: one call in a hundred takes {{ $value | humanizeDuration }} or more"
          description: One second is for calls with one answer. Give methods that stream, or wait by design, a rule of their own.
      - alert: OrbitClientCallsFail
        expr: sum by (job, grpc_target) (rate(grpc_client_call_duration_seconds_count{grpc_status=~"UNAVAILABLE|DEADLINE_EXCEEDED"}[5m])) / sum by (job, grpc_target) (rate(grpc_client_call_duration_seconds_count[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} does not reach {{ $labels.grpc_target }}: {{ $value | humanizePercentage }} of its calls fail, retries included"
          description: Compare with what the servers there say of themselves. Where they are well, it is the network or the load between.
      - alert: OrbitManyRetries
        expr: sum by (job, grpc_target) (rate(grpc_client_call_retries_sum[5m])) / sum by (job, grpc_target) (rate(grpc_client_attempt_started_total[5m])) > 0.2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts of {{ $labels.job }} at {{ $labels.grpc_target }} are retries"
          description: Callers do not see it yet, and the servers have so much more to do.
  - name: orbit_net connections
    rules:
      - alert: OrbitBreakerOpen
        expr: max by (job, instance, grpc_target) (orbit_breaker_open) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} has given up {{ $labels.grpc_target }} for now"
          description: Its calls there have failed in a row. The circuit breaker tries again by itself; look at that endpoint.
      - alert: OrbitServerRefusesClients
        expr: sum by (job, instance) (rate(orbit_server_connections_refused_total[5m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.job }} turns clients away"
          description: There are as many connections as ConnectionLimits allows, or TLS handshakes fail. The log of the server says which.
  - name: orbit_net clusters
    rules:
      - alert: OrbitNoNodeServes
        expr: max by (job) (orbit_node_serving) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} can serve calls"
          description: "'orbit-net status' shows each node's reason. See 'Check the group' in the runbook, or 'No node can serve' in 'Operating an OrbitNode'."
      - alert: OrbitNodesGone
        expr: max by (job) (max_over_time(orbit_node_serving[1d])) unless max by (job) (orbit_node_serving)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} exports metrics any more"
          description: They are all down, or Prometheus cannot reach them. If you have retired the cluster, the alert ends after a day.
      # Only an OrbitNode withdraws. An EmbeddedNode that no other node can connect to raises OrbitRaftNodeAlone.
      - alert: OrbitNodeUnreachable
        expr: max by (job, orbit_node) (orbit_node_unreachable) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The other nodes of {{ $labels.job }} cannot connect to {{ $labels.orbit_node }}, so it takes no work"
          description: Check its advertised address and its firewall. See 'Nodes that cannot reach each other' in 'Operating an OrbitNode'.
      - alert: OrbitNodeCannotReachPeers
        expr: max by (job, orbit_node) (orbit_node_failing_peers) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.orbit_node }} of {{ $labels.job }} cannot connect to {{ $value }} of the other nodes"
          description: "Those nodes are running, so check their addresses and firewalls. For an EmbeddedNode it is the leader; for an OrbitNode, 'orbit-net status' names them."
      - alert: OrbitRaftVoterMissing
        expr: max by (job) (orbit_node_missing_voters) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} of the Raft voters of {{ $labels.job }} are stopped or cut off"
          description: Stop no other node. 'orbit-net status' names them; start them, or remove them from the cluster.
      - alert: OrbitClockOff
        expr: max by (job, orbit_node) (abs(orbit_node_clock_offset_seconds)) > 10
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.orbit_node }} of {{ $labels.job }} is {{ $value | humanizeDuration }} off those of the other Raft voters"
          description: Reminders follow the clock of the node that fires them, so they may be early or late. Check NTP on that machine.
      - alert: OrbitRemindersFail
        expr: max by (job, orbit_actor) (orbit_reminders_failing) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} reminders of {{ $labels.orbit_actor }} in {{ $labels.job }} keep failing"
          description: "'orbit-net state list --failing' shows each with its last failure. They are retried until they succeed or are cancelled."
      - alert: OrbitRaftNoLeader
        expr: max by (job) (orbit_raft_leads) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} leads: nothing is committed"
          description: A majority of the nodes must reach each other. Look for nodes that are down, and for the elections in their logs.
      - alert: OrbitRaftNodeAlone
        expr: max by (job, orbit_node) (orbit_raft_knows_leader) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.orbit_node }} of {{ $labels.job }} knows no leader"
          description: It reaches no majority. Where the others have a leader, it is the network between them, or it was removed.
      - alert: OrbitRaftElections
        expr: max by (job) (changes(orbit_raft_term[10m])) > 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} elects leaders again and again: {{ $value }} terms in ten minutes"
          description: Each election is a moment without commits. Slow disks, busy processors and timeouts that are too short do that.
      - alert: OrbitRaftApplyLag
        expr: max by (job, orbit_node) (orbit_raft_apply_lag) > 1000
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.orbit_node }} of {{ $labels.job }} is behind: {{ $value }} committed entries wait for its state machine"
          description: What it reads may be old, and what waits takes memory. Its state machine is slower than what comes.
      - alert: OrbitTransactionsInDoubt
        expr: max by (job, orbit_node) (time() - orbit_transactions_in_doubt_since_seconds and orbit_transactions_in_doubt > 0) > 60
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.orbit_node }} of {{ $labels.job }} waits for the decision of a transaction since {{ $value | humanizeDuration }}"
          description: Its actors are locked until the coordinator answers. Bring that node back, with its log.
      - alert: OrbitCommitUnfinished
        expr: max by (job, orbit_node) (time() - orbit_transactions_unfinished_since_seconds and orbit_transactions_unfinished > 0) > 120
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.orbit_node }} of {{ $labels.job }} has had an unfinished commit for {{ $value | humanizeDuration }}"
          description: A participant has not applied it yet. Its node or its database is down, or its log names the cause.
      - alert: OrbitCommitRefused
        expr: max by (job, orbit_node) (orbit_transactions_refused) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.orbit_node }} of {{ $labels.job }} has {{ $value }} commits that a participant has refused"
          description: Each is applied only in part. Repair that participant's data, and then call forget() on the coordinator.
      - alert: OrbitSharedLogFailing
        expr: max by (job, orbit_node) (orbit_shared_log_failing) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A replica of {{ $labels.orbit_node }} of {{ $labels.job }} cannot use its shared log"
          description: Its transactions abort. Its log names the cause. It reconnects by itself, unless the database has lost writes.
      - alert: OrbitStateStoreFailing
        expr: max by (job, orbit_node, orbit_cause) (orbit_state_store_failing) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.orbit_node }} of {{ $labels.job }} cannot use its state store: {{ $labels.orbit_cause }}"
          description: Calls of durable actors fail. 'orbit-net status' shows the store's error, or both identities of a wrong store.
      - alert: OrbitStateStoreRolledBack
        expr: sum by (job, orbit_node) (increase(orbit_state_store_rollbacks_total[1h])) > 0
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "The state store of {{ $labels.job }} has lost saves that it acknowledged to {{ $labels.orbit_node }}"
          description: It was restored, or failed over to a replica that was behind. Actors continue from the older state; reconcile what was lost.
      - alert: OrbitInvocationsFail
        expr: sum by (job, orbit_actor) (rate(orbit_invocation_duration_seconds_count{orbit_side="client", orbit_outcome!~"value|InvocationFailed"}[5m])) / sum by (job, orbit_actor) (rate(orbit_invocation_duration_seconds_count{orbit_side="client"}[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the invocations of {{ $labels.orbit_actor }} by {{ $labels.job }} do not reach it"
          description: What the actors themselves raise is not among them. Their nodes are down or full, or the directory does not answer.
