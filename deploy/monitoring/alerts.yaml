# Prometheus alerting rules. Use one scrape job for each cluster, with a name that begins with `chancery`;
# prometheus.yaml in this directory is an example. Alerts with severity `critical` should page someone.
# Scrape a pool's replicas in a separate job, whose name begins with `pool-`. They may start, stop and die at any time.
groups:
  - name: chancery
    rules:
      - alert: ChanceryNotServing
        expr: |
          (
            sum by (job) (chancery_ready{job!~"pool-.*"})
            or sum by (job) (up{job=~"chancery.*"}) * 0
          ) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            No node of {{ $labels.job }} is ready. Agents cannot get tokens, and services cannot check tokens.
          action: >-
            Run `chancery node status` to see which nodes respond. Each node's `/readyz` says why it is not ready. A
            majority of the voters must be running and able to reach each other: start the voters that are down,
            with their existing disks. Read docs/operations/recover.md before you recreate any node or the cluster.

      # Learners are scraped and counted too, so a cluster with learners tolerates fewer failures than this assumes.
      - alert: ChanceryNoSpareNode
        expr: |
          sum by (job) (up{job=~"chancery.*"})
          <= on (job) floor(max by (job) (chancery_members{standing="voter"}) / 2) + 1
          and on (job) max by (job) (chancery_members{standing="voter"}) > 2
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            If another node of {{ $labels.job }} fails, the cluster loses its quorum and stops serving. {{ $value }}
            nodes are left.
          action: >-
            Start the node that is down, with its existing disk. If the node is permanently lost, replace it:
            `chancery node replace NUMBER --lost --request FILE --san NAME`.

      - alert: ChanceryNodeNotReady
        expr: up{job=~"chancery.*"} == 0 or chancery_ready == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            The node {{ $labels.instance }} of {{ $labels.job }} is down or not ready for requests.
          action: >-
            The node's `/readyz` says why it is not ready. If the node does not respond, read its log: after exit
            code 2 or 3 it stays down until you fix the cause. "Records behind" means that the disk is too slow or
            too full for the issuance log, so the node refuses to mint. A node that is "refusing ES256 tokens"
            needs to reach a voter, which supplies the signing key.

      # An election takes less than a second, and delays changes. A rolling restart causes three elections. The Raft
      # term is a poor signal, because a partitioned node increases it too.
      - alert: ChanceryLeaderUnstable
        expr: sum by (job) (changes(chancery_is_leader[15m])) / 2 > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} elected a leader {{ $value }} times in 15 minutes.'
          action: >-
            Check the leader's machine for a slow disk, high CPU load, a wrong clock or packet loss. The node's log
            says why it stepped down. To make another voter the leader, run `chancery node transfer`.

      - alert: ChanceryLeaderUnfit
        expr: chancery_leader_unfit == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            The leader {{ $labels.instance }} of {{ $labels.job }} should hand over ({{ $labels.reason }}), but no
            other voter can take over.
          action: Run `chancery doctor`, which gives the remedy.

      - alert: ChanceryDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(chancery_log_sync_seconds_bucket[10m]))) > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync a write (99th
            percentile). This delays revocations while the node is the leader.
          action: >-
            Move the node's directory to a dedicated or faster disk. Run `chancery doctor` to see whether a
            leadership transfer would help until then.

      # `chancery-renew.timer` renews certificates 60 days before they expire. If this fires, it did not run, or failed.
      - alert: ChanceryCertificateExpires
        expr: |
          chancery_server_certificate_remaining_seconds < 30 * 86400
          or chancery_issuing_ca_remaining_seconds < 30 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            A certificate of the node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. After that,
            clients will reject the node, or agents will be unable to get certificates from it.
          action: >-
            Run `chancery node renew --all` and `chancery workload-root renew` on the machine that has the root CA's
            private key. No node has to be restarted.

      - alert: ChanceryRootCaExpires
        expr: |
          min by (job) (chancery_root_ca_remaining_seconds) < 180 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            The root CA of {{ $labels.job }} expires within 180 days.
          action: >-
            Replace it with `chancery root replace`, and distribute the new certificate: see
            docs/operations/protect-keys.md.

      - alert: ChanceryWorkloadRootExpires
        expr: |
          min by (job) (chancery_workload_root_remaining_seconds) < 180 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            The workload root of {{ $labels.job }} expires within 180 days.
          action: >-
            Replace it with `chancery workload-root renew --replace`, and distribute the new certificate: see
            docs/operations/protect-keys.md.

      # With 512 MiB free the node logs a warning, and with 256 MiB only suspensions and revocations are written.
      - alert: ChanceryDiskFills
        expr: chancery_disk_free_bytes < 2^30 and chancery_disk_bytes > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left. The node will soon refuse to
            mint.
          action: >-
            Free disk space, or reduce the size of the issuance log (`keep_bytes` in `node.toml`). Check the other
            nodes' disks too.

      # A node whose clock is 2 s off cannot be the leader.
      - alert: ChanceryClockWrong
        expr: abs(chancery_clock_ahead_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of node {{ $labels.node }} of {{ $labels.job }} is {{ $value | humanizeDuration }} off.
          action: >-
            Check time synchronisation on the node's machine, for example with `chronyc tracking`.

      - alert: ChancerySettingsBroken
        expr: max by (job) (chancery_settings_broken) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            The cluster settings of {{ $labels.job }} violate {{ $value }} validation rules of the build that it
            runs.
          action: >-
            Run `chancery settings explain` to see the violated rules, and change the settings with
            `chancery settings set`.

      # Fires only if `records_when_behind` is `drop`. Otherwise a node refuses any mint that it cannot record.
      - alert: ChanceryRecordsDropped
        expr: increase(chancery_records_dropped_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            In the last 15 minutes, {{ $labels.instance }} minted {{ $value | humanize }} tokens that are missing
            from its issuance log.
          action: >-
            Free space on the node's disk, or use a faster disk. `chancery records verify` shows the gaps. To make
            nodes refuse mints that they cannot record, run `chancery settings set --records-when-behind refuse`.

      - alert: ChanceryCallRecordsLost
        expr: |
          sum by (job, cause) (increase(chancery_calls_lost_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            Calls are missing from the call log of {{ $labels.job }} (cause: {{ $labels.cause }}).
          action: >-
            `chancery calls` shows the gaps. For `disk`, free space on the nodes. For `quota`, raise
            `reporter_bytes_per_second`. For `reporter`, check that the service reaches the nodes. For `audience`,
            check the service's registered audiences.

      - alert: ChanceryCallLogFailing
        expr: |
          increase(chancery_call_log_errors_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} cannot write its call log, so calls have fewer copies.
          action: >-
            The node's log has the error. Check its disk.

      # Above this retention, ChanceryExportDown and ChanceryExportBehind fire long before records are deleted.
      - alert: ChanceryCallRetentionShort
        expr: chancery_call_log_retention_seconds < 7200 and on () up{job=~"export-chancery.*"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} keeps calls for less than two hours, and then deletes them even if they were not exported.
          action: >-
            Raise `calls.keep_bytes` or `calls.keep_seconds` in `node.toml`. The call log also uses at most a quarter of the disk.

      - alert: ChanceryTokenForged
        expr: increase(chancery_tokens_beyond_total[15m]) > 0
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }} received a token that has a valid signature, but that no node of
            {{ $labels.job }} can have issued. A signing key may be compromised.
          action: >-
            The node's log has the token's revision. Replace all signing keys with
            `chancery epoch rotate --emergency`, then revoke the old keys with `chancery epoch revoke`.

      - alert: ChanceryEverythingSuspended
        expr: max by (job) (chancery_everything_suspended{job!~"pool-.*"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            Everything is suspended in {{ $labels.job }}. No agent can get a token.
          action: >-
            `chancery history --about everything` shows who suspended everything, and why. After a restore,
            everything stays suspended until you run `chancery resume everything`.

      - alert: ChanceryBudgetLow
        expr: >-
          max by (job, connection, subject, unit, period) (chancery_budget_spent / (chancery_budget_limit > 0)) >= 0.8
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.subject }} has spent {{ $value | humanizePercentage }} of its budget of
            {{ $labels.unit }}/{{ $labels.period }} at the connection {{ $labels.connection }}.
          action: >-
            `chancery calls --audience connection:NAME` shows who calls. Stop an agent that is in a loop, or raise
            the limit with `chancery budget set`. At the limit, gateways refuse calls until the period ends.

      - alert: ChanceryBudgetBlocking
        expr: max by (job, connection, subject, unit, period) (chancery_budget_blocked) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            The calls of {{ $labels.subject }} reserve more than is left of its budget of
            {{ $labels.unit }}/{{ $labels.period }}.
          action: >-
            `chancery budget list --exhausted` shows both amounts. Raise the limit, or lower the agent's maximum
            output tokens.

  - name: chancery-gateway
    rules:
      - alert: ChanceryGatewayNotReady
        expr: up{job=~"gateway-chancery.*"} == 0 or chancery_gateway_ready == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The gateway {{ $labels.instance }} is down or not ready.
          action: >-
            The gateway's `/readyz` says why it is not ready. It must be registered (`chancery gateway list`), and
            reach a node.

      - alert: ChanceryNoGatewayReady
        expr: (sum by (job) (chancery_gateway_ready) or sum by (job) (up{job=~"gateway-chancery.*"}) * 0) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No gateway of {{ $labels.job }} is ready. Agents cannot call outside APIs.
          action: Run `chancery doctor`. Gateways stop forwarding when they reach no node that is ready.

      # Evaluated per gateway, because failover would hide a single gateway that cannot reach the upstream API.
      - alert: ChanceryGatewayUpstreamFailing
        expr: |
          sum by (job, instance, connection) (rate(chancery_gateway_upstream_failures_total[5m]))
          > 0.1 * sum by (job, instance, connection) (rate(chancery_gateway_requests_total[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            Over 10% of the requests of {{ $labels.instance }} to the connection {{ $labels.connection }} get no
            response.
          action: >-
            If other gateways reach the API, check this gateway's DNS, firewall and outbound proxy. Otherwise check
            the provider's status. `chancery connection test NAME --agent AGENT` shows the error.

      - alert: ChanceryGatewayRecordsLost
        expr: |
          increase(chancery_gateway_call_records_lost_total[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            The gateway {{ $labels.instance }} handled calls that are missing from the call log.
          action: >-
            The gateway's log says why the nodes did not store them. Run `chancery doctor`, and check the gateway's
            clock.

      - alert: ChanceryGatewayCannotOpenSecret
        expr: chancery_gateway_unusable_connections > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The gateway {{ $labels.instance }} cannot decrypt the latest secret of a connection.
          action: >-
            `chancery doctor` names the connection. Copy its sealing key to the gateway, or seal the secret again
            with `chancery connection rotate`.

      - alert: ChanceryGatewaySecretEchoed
        expr: sum by (job, connection) (increase(chancery_gateway_secrets_scrubbed_total[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: The API of the connection {{ $labels.connection }} returned its secret in a response.
          action: >-
            The gateway removed the secret, but can miss other encodings. Find the rule with
            `chancery calls --audience connection:NAME`, narrow it, and rotate the secret.

      - alert: ChanceryAccountNeedsSignIn
        expr: max by (job, connection) (chancery_gateway_account_sign_in_needed) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The OAuth account of the connection {{ $labels.connection }} needs a new sign-in.
          action: >-
            Run `chancery connection login NAME`. `chancery doctor` shows the cause.

      - alert: ChanceryGatewayCannotFetchCredential
        expr: >-
          sum by (job, connection) (increase(chancery_gateway_credential_fetches_total{outcome!="issued"}[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Gateways keep failing to get short-lived credentials for the connection {{ $labels.connection }}.
          action: >-
            `chancery connection test NAME --agent AGENT` shows the provider's error. If the provider validates
            Chancery's assertions, run `chancery doctor` to check that the published JWKS is current.

  - name: chancery-export
    rules:
      - alert: ChanceryExportDown
        expr: up{job=~"export-chancery.*"} == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The exporter {{ $labels.instance }} is down.
          action: >-
            Read its log, and start it with the same state directory before the nodes delete their oldest records.

      - alert: ChanceryExportBehind
        expr: max by (job, instance) (chancery_export_lag_seconds) > 1800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The exporter {{ $labels.instance }} is over 30 minutes behind.
          action: >-
            Its log names the node or the destination that fails. A node's mints lag while that node is down.

      - alert: ChanceryExportGaps
        expr: sum by (job, instance) (increase(chancery_export_rows_total{table="gaps"}[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: The exporter {{ $labels.instance }} found that records may be missing.
          action: >-
            The exported table `gaps` has the time and the cause. A pool's replica that dies leaves a gap.
