# Tests of when each alert fires and when it does not. Run them with `promtool test rules`.
rule_files: [alerts.yaml]
evaluation_interval: 30s

tests:
  - name: no node is ready
    interval: 30s
    input_series:
      - { series: 'up{job="chancery", instance="n1"}', values: '1x20' }
      - { series: 'up{job="chancery", instance="n2"}', values: '1x20' }
      - { series: 'chancery_ready{job="chancery", instance="n1"}', values: '1x4 0x16' }
      - { series: 'chancery_ready{job="chancery", instance="n2"}', values: '0x20' }
    alert_rule_test:
      - { eval_time: 4m, alertname: ChanceryNotServing }
      - eval_time: 5m
        alertname: ChanceryNotServing
        exp_alerts:
          - exp_labels: { severity: critical, job: chancery }
            exp_annotations: &not_serving
              summary: >-
                No node of chancery is ready. Agents cannot get tokens, and services cannot check tokens.
              action: >-
                Run `chancery node status` to see which nodes respond. Each node's `/readyz` says why it is not
                ready. A majority of the voters must be running and able to reach each other: start the voters that
                are down, with their existing disks. Read docs/operations/recover.md before you recreate any node or
                the cluster.

  - name: no node answers
    interval: 30s
    input_series:
      - { series: 'up{job="chancery", instance="n1"}', values: '0x20' }
      - { series: 'up{job="another", instance="n1"}', values: '0x20' }
    alert_rule_test:
      - eval_time: 5m
        alertname: ChanceryNotServing
        exp_alerts:
          - exp_labels: { severity: critical, job: chancery }
            exp_annotations: *not_serving

  - name: one of three nodes is down, and two of five
    interval: 30s
    input_series:
      - { series: 'up{job="chancery", instance="n1"}', values: '1x40' }
      - { series: 'up{job="chancery", instance="n2"}', values: '1x40' }
      - { series: 'up{job="chancery", instance="n3"}', values: '0x40' }
      - { series: 'chancery_members{job="chancery", instance="n1", standing="voter"}', values: '3x40' }
      - { series: 'chancery_ready{job="chancery", instance="n1"}', values: '1x40' }
      - { series: 'chancery_ready{job="chancery", instance="n2"}', values: '1x40' }
      - { series: 'up{job="chancery-five", instance="n1"}', values: '1x40' }
      - { series: 'up{job="chancery-five", instance="n2"}', values: '1x40' }
      - { series: 'up{job="chancery-five", instance="n3"}', values: '1x40' }
      - { series: 'up{job="chancery-five", instance="n4"}', values: '1x40' }
      - { series: 'up{job="chancery-five", instance="n5"}', values: '0x40' }
      - { series: 'chancery_members{job="chancery-five", instance="n1", standing="voter"}', values: '5x40' }
      - { series: 'chancery_ready{job="chancery-five", instance="n1"}', values: '1x40' }
      - { series: 'up{job="chancery-single", instance="n1"}', values: '1x40' }
      - { series: 'chancery_members{job="chancery-single", instance="n1", standing="voter"}', values: '1x40' }
      - { series: 'chancery_ready{job="chancery-single", instance="n1"}', values: '1x40' }
    alert_rule_test:
      - { eval_time: 10m, alertname: ChanceryNotServing }
      - eval_time: 10m
        alertname: ChanceryNoSpareNode
        exp_alerts:
          - exp_labels: { severity: critical, job: chancery }
            exp_annotations:
              summary: >-
                If another node of chancery fails, the cluster loses its quorum and stops serving. 2 nodes are left.
              action: >-
                Start the node that is down, with its existing disk. If the node is permanently lost, replace it:
                `chancery node replace NUMBER --lost --request FILE --san NAME`.
      - { eval_time: 10m, alertname: ChanceryNodeNotReady }
      - eval_time: 16m
        alertname: ChanceryNodeNotReady
        exp_alerts:
          - exp_labels: { severity: warning, job: chancery, instance: n3 }
            exp_annotations:
              summary: >-
                The node n3 of chancery is down or not ready for requests.
              action: &see_readyz >-
                The node's `/readyz` says why it is not ready. If the node does not respond, read its log: after
                exit code 2 or 3 it stays down until you fix the cause. "Records behind" means that the disk is too
                slow or too full for the issuance log, so the node refuses to mint. A node that is "refusing
                ES256 tokens" needs to reach a voter, which supplies the signing key.
          - exp_labels: { severity: warning, job: chancery-five, instance: n5 }
            exp_annotations:
              summary: >-
                The node n5 of chancery-five is down or not ready for requests.
              action: *see_readyz

  - name: replicas of a pool start, stop and die, and do not hide a voter that is down
    interval: 1m
    input_series:
      - { series: 'up{job="chancery", instance="n1"}', values: '1x30' }
      - { series: 'up{job="chancery", instance="n2"}', values: '1x30' }
      - { series: 'up{job="chancery", instance="n3"}', values: '1x20 0x10' }
      - { series: 'chancery_ready{job="chancery", instance="n1"}', values: '1x30' }
      - { series: 'chancery_members{job="chancery", instance="n1", standing="voter"}', values: '3x30' }
      - { series: 'up{job="pool-chancery", instance="dies"}', values: '1x2 0x28' }
      - { series: 'chancery_ready{job="pool-chancery", instance="dies"}', values: '0x2 stale' }
      - { series: 'up{job="pool-chancery", instance="stops"}', values: '_x2 1x3 stale' }
      - { series: 'chancery_ready{job="pool-chancery", instance="stops"}', values: '_x2 0x3 stale' }
      - { series: 'up{job="pool-chancery", instance="stays"}', values: '_x5 1x25' }
      - { series: 'chancery_ready{job="pool-chancery", instance="stays"}', values: '_x5 0 0 1x23' }
      - { series: 'chancery_members{job="pool-chancery", instance="stays", standing="voter"}', values: '_x5 3x25' }
    promql_expr_test:
      - { eval_time: 20m, expr: 'count_over_time(ALERTS{alertstate="firing"}[20m])' }
      - eval_time: 30m
        expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        exp_samples: [{ labels: '{alertname="ChanceryNoSpareNode", job="chancery"}', value: 1 }]

  - name: a rolling restart elects three leaders, a slow disk more
    interval: 30s
    input_series:
      - { series: 'chancery_is_leader{job="chancery", instance="n1"}', values: '1x10 0x10 0x10 1x30' }
      - { series: 'chancery_is_leader{job="chancery", instance="n2"}', values: '0x10 1x10 0x10 0x30' }
      - { series: 'chancery_is_leader{job="chancery", instance="n3"}', values: '0x10 0x10 1x10 0x30' }
      - { series: 'chancery_is_leader{job="chancery-slow", instance="n1"}', values: '1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0' }
      - { series: 'chancery_is_leader{job="chancery-slow", instance="n2"}', values: '0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1' }
    alert_rule_test:
      - eval_time: 20m
        alertname: ChanceryLeaderUnstable
        exp_alerts:
          - exp_labels: { severity: warning, job: chancery-slow }
            exp_annotations:
              summary: 'chancery-slow elected a leader 30 times in 15 minutes.'
              action: >-
                Check the leader's machine for a slow disk, high CPU load, a wrong clock or packet loss. The node's
                log says why it stepped down. To make another voter the leader, run `chancery node transfer`.

  - name: one unfit leader hands over, and another cannot
    interval: 30s
    input_series:
      - { series: 'chancery_leader_unfit{job="chancery", instance="n1", reason="unreachable"}', values: '0x7 1 0x10' }
      - { series: 'chancery_leader_unfit{job="chancery", instance="n2", reason="quarantined"}', values: '1x18' }
    alert_rule_test:
      - eval_time: 4m
        alertname: ChanceryLeaderUnfit
        exp_alerts:
          - exp_labels: { severity: critical, job: chancery, instance: n2, reason: quarantined }
            exp_annotations:
              summary: The leader n2 of chancery should hand over (quarantined), but no other voter can take over.
              action: Run `chancery doctor`, which gives the remedy.

  - name: a sync of the log takes a millisecond on one disk, and longer than an election allows on the other
    interval: 30s
    input_series:
      - { series: 'chancery_log_sync_seconds_bucket{job="chancery", instance="n1", le="0.001"}', values: '0+10x60' }
      - { series: 'chancery_log_sync_seconds_bucket{job="chancery", instance="n1", le="+Inf"}', values: '0+10x60' }
      - { series: 'chancery_log_sync_seconds_bucket{job="chancery", instance="n2", le="0.1"}', values: '0+9x60' }
      - { series: 'chancery_log_sync_seconds_bucket{job="chancery", instance="n2", le="0.25"}', values: '0+10x60' }
      - { series: 'chancery_log_sync_seconds_bucket{job="chancery", instance="n2", le="+Inf"}', values: '0+10x60' }
    alert_rule_test:
      - eval_time: 25m
        alertname: ChanceryDiskSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: chancery, instance: n2 }
            exp_annotations:
              summary: >-
                The disk of n2 takes 235ms to sync a write (99th percentile). This delays revocations while the node
                is the leader.
              action: >-
                Move the node's directory to a dedicated or faster disk. Run `chancery doctor` to see whether a
                leadership transfer would help until then.

  - name: a certificate expires in three weeks, another in two months
    interval: 1m
    input_series:
      - { series: 'chancery_server_certificate_remaining_seconds{job="chancery", instance="n1"}', values: '1814400x130' }
      - { series: 'chancery_server_certificate_remaining_seconds{job="chancery", instance="n2"}', values: '5184000x130' }
      - { series: 'chancery_issuing_ca_remaining_seconds{job="chancery", instance="n3"}', values: '86400x130' }
    alert_rule_test:
      - eval_time: 2h
        alertname: ChanceryCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: chancery, instance: n1 }
            exp_annotations:
              summary: >-
                A certificate of the node n1 expires in 21d 0h 0m 0s. After that, clients will reject the node, or
                agents will be unable to get certificates from it.
              action: &renew >-
                Run `chancery node renew --all` and `chancery workload-root renew` on the machine that has the root
                CA's private key. No node has to be restarted.
          - exp_labels: { severity: warning, job: chancery, instance: n3 }
            exp_annotations:
              summary: >-
                A certificate of the node n3 expires in 1d 0h 0m 0s. After that, clients will reject the node, or
                agents will be unable to get certificates from it.
              action: *renew

  - name: one disk has half a gigabyte left, one has ten, and one has no limit
    interval: 1m
    input_series:
      - { series: 'chancery_disk_free_bytes{job="chancery", instance="n1"}', values: '536870912x20' }
      - { series: 'chancery_disk_bytes{job="chancery", instance="n1"}', values: '21474836480x20' }
      - { series: 'chancery_disk_free_bytes{job="chancery", instance="n2"}', values: '10737418240x20' }
      - { series: 'chancery_disk_bytes{job="chancery", instance="n2"}', values: '21474836480x20' }
      - { series: 'chancery_disk_free_bytes{job="chancery", instance="n3"}', values: '0x20' }
      - { series: 'chancery_disk_bytes{job="chancery", instance="n3"}', values: '0x20' }
    alert_rule_test:
      - eval_time: 10m
        alertname: ChanceryDiskFills
        exp_alerts:
          - exp_labels: { severity: warning, job: chancery, instance: n1 }
            exp_annotations:
              summary: >-
                The disk of n1 has 512MiB left. The node will soon refuse to mint.
              action: >-
                Free disk space, or reduce the size of the issuance log (`keep_bytes` in `node.toml`). Check the
                other nodes' disks too.

  - name: a clock is behind, and only the leader knows it
    interval: 1m
    input_series:
      - { series: 'chancery_clock_ahead_seconds{job="chancery", instance="n1", node="2"}', values: '0.01x20' }
      - { series: 'chancery_clock_ahead_seconds{job="chancery", instance="n1", node="3"}', values: '-1.5x20' }
      - { series: 'chancery_clock_ahead_seconds{job="chancery", instance="n2", node="3"}', values: 'NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN' }
    alert_rule_test:
      - eval_time: 10m
        alertname: ChanceryClockWrong
        exp_alerts:
          - exp_labels: { severity: warning, job: chancery, instance: n1, node: "3" }
            exp_annotations:
              summary: The clock of node 3 of chancery is 1.5s off.
              action: >-
                Check time synchronisation on the node's machine, for example with `chronyc tracking`.

  - name: a stricter build finds broken settings
    interval: 1m
    input_series:
      - { series: 'chancery_settings_broken{job="chancery", instance="n1"}', values: '2x30' }
      - { series: 'chancery_settings_broken{job="chancery-sound", instance="n1"}', values: '0x30' }
    alert_rule_test:
      - eval_time: 20m
        alertname: ChancerySettingsBroken
        exp_alerts:
          - exp_labels: { severity: warning, job: chancery }
            exp_annotations:
              summary: >-
                The cluster settings of chancery violate 2 validation rules of the build that it runs.
              action: >-
                Run `chancery settings explain` to see the violated rules, and change the settings with
                `chancery settings set`.

  - name: a node cannot keep up with its records for a minute
    interval: 1m
    input_series:
      - { series: 'chancery_records_dropped_total{job="chancery", instance="n1"}', values: '0x10 0+30x10 300x20' }
      - { series: 'chancery_records_dropped_total{job="chancery", instance="n2"}', values: '0x40' }
    alert_rule_test:
      - eval_time: 20m
        alertname: ChanceryRecordsDropped
        exp_alerts:
          - exp_labels: { severity: warning, job: chancery, instance: n1 }
            exp_annotations:
              summary: >-
                In the last 15 minutes, n1 minted 270 tokens that are missing from its issuance log.
              action: >-
                Free space on the node's disk, or use a faster disk. `chancery records verify` shows the gaps. To
                make nodes refuse mints that they cannot record, run
                `chancery settings set --records-when-behind refuse`.
      - eval_time: 40m
        alertname: ChanceryRecordsDropped

  - name: one forged token
    interval: 1m
    input_series:
      - { series: 'chancery_tokens_beyond_total{job="chancery", instance="n1"}', values: '0x10 1x30' }
      - { series: 'chancery_tokens_beyond_total{job="chancery", instance="n2"}', values: '0x40' }
    alert_rule_test:
      - eval_time: 12m
        alertname: ChanceryTokenForged
        exp_alerts:
          - exp_labels: { severity: critical, job: chancery, instance: n1 }
            exp_annotations:
              summary: >-
                n1 received a token that has a valid signature, but that no node of chancery can have issued. A
                signing key may be compromised.
              action: >-
                The node's log has the token's revision. Replace all signing keys with
                `chancery epoch rotate --emergency`, then revoke the old keys with `chancery epoch revoke`.

  - name: a restored cluster still waits for its operator
    interval: 1m
    input_series:
      - { series: 'chancery_everything_suspended{job="chancery", instance="n1"}', values: '1x20' }
      - { series: 'chancery_everything_suspended{job="chancery-2", instance="n1"}', values: '0x20' }
    alert_rule_test:
      - eval_time: 10m
        alertname: ChanceryEverythingSuspended
        exp_alerts:
          - exp_labels: { severity: critical, job: chancery }
            exp_annotations:
              summary: >-
                Everything is suspended in chancery. No agent can get a token.
              action: >-
                `chancery history --about everything` shows who suspended everything, and why. After a restore,
                everything stays suspended until you run `chancery resume everything`.

  - name: one gateway is down, and later the other is not ready
    interval: 30s
    input_series:
      - { series: 'up{job="gateway-chancery", instance="g1"}', values: '0x30' }
      - { series: 'up{job="gateway-chancery", instance="g2"}', values: '1x30' }
      - { series: 'chancery_gateway_ready{job="gateway-chancery", instance="g2"}', values: '1x14 0x15' }
    alert_rule_test:
      - { eval_time: 6m, alertname: ChanceryNoGatewayReady }
      - { eval_time: 15m, alertname: ChanceryNotServing }
      - eval_time: 6m
        alertname: ChanceryGatewayNotReady
        exp_alerts:
          - exp_labels: { severity: warning, job: gateway-chancery, instance: g1 }
            exp_annotations:
              summary: The gateway g1 is down or not ready.
              action: >-
                The gateway's `/readyz` says why it is not ready. It must be registered (`chancery gateway list`),
                and reach a node.
      - eval_time: 10m
        alertname: ChanceryNoGatewayReady
        exp_alerts:
          - exp_labels: { severity: critical, job: gateway-chancery }
            exp_annotations:
              summary: No gateway of gateway-chancery is ready. Agents cannot call outside APIs.
              action: Run `chancery doctor`. Gateways stop forwarding when they reach no node that is ready.

  - name: a gateway lacks a sealing key, and an API echoes its secret
    interval: 30s
    input_series:
      - { series: 'chancery_gateway_unusable_connections{job="g", instance="g1"}', values: '0x4 1x16' }
      - { series: 'chancery_gateway_secrets_scrubbed_total{job="g", connection="api"}', values: '0x14 1x6' }
    alert_rule_test:
      - { eval_time: 5m, alertname: ChanceryGatewayCannotOpenSecret }
      - { eval_time: 5m, alertname: ChanceryGatewaySecretEchoed }
      - eval_time: 9m
        alertname: ChanceryGatewayCannotOpenSecret
        exp_alerts:
          - exp_labels: { severity: warning, job: g, instance: g1 }
            exp_annotations:
              summary: The gateway g1 cannot decrypt the latest secret of a connection.
              action: >-
                `chancery doctor` names the connection. Copy its sealing key to the gateway, or seal the secret
                again with `chancery connection rotate`.
      - eval_time: 9m
        alertname: ChanceryGatewaySecretEchoed
        exp_alerts:
          - exp_labels: { severity: warning, job: g, connection: api }
            exp_annotations:
              summary: The API of the connection api returned its secret in a response.
              action: >-
                The gateway removed the secret, but can miss other encodings. Find the rule with
                `chancery calls --audience connection:NAME`, narrow it, and rotate the secret.

  - name: an OAuth account needs a sign-in
    interval: 30s
    input_series:
      - { series: 'chancery_gateway_account_sign_in_needed{job="g", instance="g1", connection="notes"}', values: '0x4 1x16' }
    alert_rule_test:
      - { eval_time: 3m, alertname: ChanceryAccountNeedsSignIn }
      - eval_time: 9m
        alertname: ChanceryAccountNeedsSignIn
        exp_alerts:
          - exp_labels: { severity: warning, job: g, connection: notes }
            exp_annotations:
              summary: The OAuth account of the connection notes needs a new sign-in.
              action: >-
                Run `chancery connection login NAME`. `chancery doctor` shows the cause.

  - name: a budget reaches 80 % and starts again, and another has the limit 0
    interval: 30s
    input_series:
      - series: 'chancery_budget_limit{job="c", instance="n1", connection="api", subject="owner:ops", unit="calls", period="day"}'
        values: '100x30'
      - series: 'chancery_budget_spent{job="c", instance="n1", connection="api", subject="owner:ops", unit="calls", period="day"}'
        values: '79x9 80x9 0x10'
      - series: 'chancery_budget_limit{job="c", instance="n2", connection="api", subject="owner:ops", unit="calls", period="day"}'
        values: '100x30'
      - series: 'chancery_budget_spent{job="c", instance="n2", connection="api", subject="owner:ops", unit="calls", period="day"}'
        values: '79x9 80x9 0x10'
      - series: 'chancery_budget_limit{job="c", instance="n1", connection="api", subject="owner:hr", unit="calls", period="day"}'
        values: '0x30'
      - series: 'chancery_budget_spent{job="c", instance="n1", connection="api", subject="owner:hr", unit="calls", period="day"}'
        values: '5x30'
    alert_rule_test:
      - { eval_time: 4m, alertname: ChanceryBudgetLow }
      - { eval_time: 12m, alertname: ChanceryBudgetLow }
      - eval_time: 7m
        alertname: ChanceryBudgetLow
        exp_alerts:
          - exp_labels: { severity: warning, job: c, connection: api, subject: "owner:ops", unit: calls, period: day }
            exp_annotations:
              summary: owner:ops has spent 80% of its budget of calls/day at the connection api.
              action: >-
                `chancery calls --audience connection:NAME` shows who calls. Stop an agent that is in a loop, or raise
                the limit with `chancery budget set`. At the limit, gateways refuse calls until the period ends.

  - name: a budget refuses one large call, and later every call
    interval: 30s
    input_series:
      - series: 'chancery_budget_blocked{job="c", instance="n1", connection="*", subject="owner:ops", unit="usd", period="day"}'
        values: '1x2 0x6 1x10'
    alert_rule_test:
      - { eval_time: 1m, alertname: ChanceryBudgetBlocking }
      - eval_time: 9m
        alertname: ChanceryBudgetBlocking
        exp_alerts:
          - exp_labels: { severity: warning, job: c, connection: "*", subject: "owner:ops", unit: usd, period: day }
            exp_annotations:
              summary: The calls of owner:ops reserve more than is left of its budget of usd/day.
              action: >-
                `chancery budget list --exhausted` shows both amounts. Raise the limit, or lower the agent's maximum
                output tokens.

  - name: one provider keeps refusing, and another fails once
    interval: 30s
    input_series:
      - series: 'chancery_gateway_credential_fetches_total{job="g", connection="aws", outcome="refused"}'
        values: '0+1x30'
      - series: 'chancery_gateway_credential_fetches_total{job="g", connection="github", outcome="issued"}'
        values: '0+1x30'
      - series: 'chancery_gateway_credential_fetches_total{job="g", connection="github", outcome="unavailable"}'
        values: '0x2 1x28'
    alert_rule_test:
      - { eval_time: 5m, alertname: ChanceryGatewayCannotFetchCredential }
      - eval_time: 13m
        alertname: ChanceryGatewayCannotFetchCredential
        exp_alerts:
          - exp_labels: { severity: warning, job: g, connection: aws }
            exp_annotations:
              summary: Gateways keep failing to get short-lived credentials for the connection aws.
              action: >-
                `chancery connection test NAME --agent AGENT` shows the provider's error. If the provider validates
                Chancery's assertions, run `chancery doctor` to check that the published JWKS is current.

  - name: the root CA nears its expiry
    interval: 1m
    input_series:
      - series: 'chancery_root_ca_remaining_seconds{job="c", instance="n1"}'
        values: '15552600-60x90'
    alert_rule_test:
      - { eval_time: 65m, alertname: ChanceryRootCaExpires }
      - eval_time: 80m
        alertname: ChanceryRootCaExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: c }
            exp_annotations:
              summary: >-
                The root CA of c expires within 180 days.
              action: >-
                Replace it with `chancery root replace`, and distribute the new certificate: see
                docs/operations/protect-keys.md.

  - name: the workload root nears its expiry
    interval: 1m
    input_series:
      - series: 'chancery_workload_root_remaining_seconds{job="c", instance="n1"}'
        values: '15552600-60x90'
    alert_rule_test:
      - { eval_time: 65m, alertname: ChanceryWorkloadRootExpires }
      - eval_time: 80m
        alertname: ChanceryWorkloadRootExpires
        exp_alerts:
          - exp_labels: { severity: warning, job: c }
            exp_annotations:
              summary: >-
                The workload root of c expires within 180 days.
              action: >-
                Replace it with `chancery workload-root renew --replace`, and distribute the new certificate: see
                docs/operations/protect-keys.md.

  - name: a reporter exceeds its quota
    interval: 1m
    input_series:
      - series: 'chancery_calls_lost_total{job="c", cause="quota"}'
        values: '0x5 9x10'
      - series: 'chancery_calls_lost_total{job="c", cause="disk"}'
        values: '4x15'
    alert_rule_test:
      - { eval_time: 4m, alertname: ChanceryCallRecordsLost }
      - eval_time: 8m
        alertname: ChanceryCallRecordsLost
        exp_alerts:
          - exp_labels: { severity: warning, job: c, cause: quota }
            exp_annotations:
              summary: >-
                Calls are missing from the call log of c (cause: quota).
              action: >-
                `chancery calls` shows the gaps. For `disk`, free space on the nodes. For `quota`, raise
                `reporter_bytes_per_second`. For `reporter`, check that the service reaches the nodes. For `audience`,
                check the service's registered audiences.

  - name: a node cannot write its call log
    interval: 1m
    input_series:
      - series: 'chancery_call_log_errors_total{instance="n1"}'
        values: '0x5 2x10'
    alert_rule_test:
      - { eval_time: 4m, alertname: ChanceryCallLogFailing }
      - eval_time: 8m
        alertname: ChanceryCallLogFailing
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1 }
            exp_annotations:
              summary: >-
                n1 cannot write its call log, so calls have fewer copies.
              action: >-
                The node's log has the error. Check its disk.

  - name: a higher rate of calls shortens their retention
    interval: 1m
    input_series:
      - series: 'chancery_call_log_retention_seconds{instance="n1"}'
        values: '86400x5 4200x10'
      - series: 'up{job="export-chancery", instance="e1"}'
        values: '1x16'
    alert_rule_test:
      - { eval_time: 8m, alertname: ChanceryCallRetentionShort }
      - eval_time: 12m
        alertname: ChanceryCallRetentionShort
        exp_alerts:
          - exp_labels: { severity: warning, instance: n1 }
            exp_annotations:
              summary: >-
                n1 keeps calls for less than two hours, and then deletes them even if they were not exported.
              action: >-
                Raise `calls.keep_bytes` or `calls.keep_seconds` in `node.toml`. The call log also uses at most a quarter of the disk.

  - name: one gateway has no egress, and another rarely fails
    interval: 1m
    input_series:
      - series: 'chancery_gateway_upstream_failures_total{job="g", instance="g1", connection="api", outcome="unreachable"}'
        values: '0+2x20'
      - series: 'chancery_gateway_requests_total{job="g", instance="g1", connection="api", outcome="failed"}'
        values: '0+2x20'
      - series: 'chancery_gateway_upstream_failures_total{job="g", instance="g2", connection="api", outcome="failed"}'
        values: '0+1x20'
      - series: 'chancery_gateway_requests_total{job="g", instance="g2", connection="api", outcome="forwarded"}'
        values: '0+100x20'
    alert_rule_test:
      - { eval_time: 5m, alertname: ChanceryGatewayUpstreamFailing }
      - eval_time: 15m
        alertname: ChanceryGatewayUpstreamFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: g, instance: g1, connection: api }
            exp_annotations:
              summary: >-
                Over 10% of the requests of g1 to the connection api get no response.
              action: >-
                If other gateways reach the API, check this gateway's DNS, firewall and outbound proxy. Otherwise
                check the provider's status. `chancery connection test NAME --agent AGENT` shows the error.

  - name: a gateway drops call records
    interval: 1m
    input_series:
      - series: 'chancery_gateway_call_records_lost_total{instance="g1"}'
        values: '0x5 7x10'
    alert_rule_test:
      - { eval_time: 4m, alertname: ChanceryGatewayRecordsLost }
      - eval_time: 8m
        alertname: ChanceryGatewayRecordsLost
        exp_alerts:
          - exp_labels: { severity: warning, instance: g1 }
            exp_annotations:
              summary: >-
                The gateway g1 handled calls that are missing from the call log.
              action: >-
                The gateway's log says why the nodes did not store them. Run `chancery doctor`, and check the
                gateway's clock.

  - name: an exporter falls behind, finds a gap and stops
    interval: 1m
    input_series:
      - series: 'up{job="export-chancery", instance="e1"}'
        values: '1x10 0x30'
      - series: 'chancery_export_lag_seconds{job="export-chancery", instance="e1", log="calls"}'
        values: '300x10 2000x30'
      - series: 'chancery_export_rows_total{job="export-chancery", instance="e1", table="gaps"}'
        values: '0x10 1x30'
    alert_rule_test:
      - { eval_time: 9m, alertname: ChanceryExportDown }
      - eval_time: 30m
        alertname: ChanceryExportDown
        exp_alerts:
          - exp_labels: { severity: warning, job: export-chancery, instance: e1 }
            exp_annotations:
              summary: The exporter e1 is down.
              action: >-
                Read its log, and start it with the same state directory before the nodes delete their oldest records.
      - { eval_time: 9m, alertname: ChanceryExportBehind }
      - eval_time: 30m
        alertname: ChanceryExportBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: export-chancery, instance: e1 }
            exp_annotations:
              summary: The exporter e1 is over 30 minutes behind.
              action: >-
                Its log names the node or the destination that fails. A node's mints lag while that node is down.
      - { eval_time: 9m, alertname: ChanceryExportGaps }
      - eval_time: 30m
        alertname: ChanceryExportGaps
        exp_alerts:
          - exp_labels: { severity: warning, job: export-chancery, instance: e1 }
            exp_annotations:
              summary: The exporter e1 found that records may be missing.
              action: >-
                The exported table `gaps` has the time and the cause. A pool's replica that dies leaves a gap.
