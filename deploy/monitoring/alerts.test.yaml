# promtool test rules alerts.test.yaml
#
# For each alert, instance a is in trouble and instance b is not.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{instance="a"}', values: 1 0x30}
      - {series: 'dhp_sidecar_build_info{instance="a"}', values: 1 stale}
      - {series: 'up{instance="b"}', values: 1 0x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarDown
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: Sidecar a cannot be scraped
              runbook: docs/runbook.md#dhpsidecardown
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_ready{instance="a"}', values: 0x30}
      - {series: 'dhp_sidecar_ready{instance="b"}', values: 1x17 0x12}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarNotReady
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: Sidecar a cannot take work
              runbook: docs/runbook.md#dhpsidecarnotready
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_store_outages_total{instance="a"}', values: 0x17 1x12}
      - {series: 'dhp_sidecar_store_outages_total{instance="b"}', values: 1x30}
      - {series: 'dhp_sidecar_renewal_failures_total{instance="b"}', values: 0x17 1x12}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarStoreOutage
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: Sidecar a cannot write to its store
              runbook: docs/runbook.md#dhpsidecarstoreoutage
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_bypassed_total{instance="a"}', values: 0+1x30}
      - {series: 'dhp_sidecar_bypassed_total{instance="b"}', values: 4x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarUnjournalled
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: Sidecar a passes requests to its agent without a journal
              runbook: docs/runbook.md#dhpsidecarunjournalled
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_store_rewinds_total{instance="a"}', values: 0x5 1x24}
      - {series: 'dhp_sidecar_store_rewinds_total{instance="b"}', values: 0x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarCommitsLost
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: Sidecar a found that the database lost commits
              runbook: docs/runbook.md#dhpsidecarcommitslost
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_store_full{instance="a"}', values: 1x30}
      - {series: 'dhp_sidecar_store_full{instance="b"}', values: 0x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarStoreFull
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: Sidecar a refuses new tasks for lack of room
              runbook: docs/runbook.md#dhpsidecarstorefull
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_store_used_bytes{instance="a"}', values: 90x30}
      - {series: 'dhp_sidecar_store_limit_bytes{instance="a"}', values: 100x30}
      - {series: 'dhp_sidecar_store_used_bytes{instance="b"}', values: 90x30}
      - {series: 'dhp_sidecar_store_limit_bytes{instance="b"}', values: 0x30}
      - {series: 'dhp_sidecar_store_free_bytes{instance="b"}', values: 1000000-1x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarStoreFilling
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a will soon have no room for its store
              runbook: docs/runbook.md#dhpsidecarstorefilling
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_store_wal_bytes{instance="a"}', values: 300000000x30}
      - {series: 'dhp_sidecar_store_wal_bytes{instance="b"}', values: 17000000x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarWalLarge
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a has a write-ahead log that keeps growing
              runbook: docs/runbook.md#dhpsidecarwallarge
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_append_seconds_bucket{le="0.5", instance="a"}', values: 0+90x30}
      - {series: 'dhp_sidecar_append_seconds_bucket{le="1.0", instance="a"}', values: 0+100x30}
      - {series: 'dhp_sidecar_append_seconds_bucket{le="+Inf", instance="a"}', values: 0+100x30}
      - {series: 'dhp_sidecar_append_seconds_bucket{le="0.5", instance="b"}', values: 0+100x30}
      - {series: 'dhp_sidecar_append_seconds_bucket{le="+Inf", instance="b"}', values: 0+100x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarSlowCommits
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a takes over half a second for 1 % of its commits
              runbook: docs/runbook.md#dhpsidecarslowcommits
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_memory_refusals_total{instance="a"}', values: 0+1x30}
      - {series: 'dhp_sidecar_memory_refusals_total{instance="b"}', values: 3x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarMemoryExhausted
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a refuses requests for lack of memory
              runbook: docs/runbook.md#dhpsidecarmemoryexhausted
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_lapses_total{instance="a"}', values: 0x10 1x19}
      - {series: 'dhp_sidecar_lapses_total{instance="b"}', values: 1x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarLeaseLapsed
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a did not renew its lease in time
              runbook: docs/runbook.md#dhpsidecarleaselapsed
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_cluster_members{instance="a"}', values: 3x30}
      - {series: 'dhp_sidecar_cluster_members_reached{instance="a"}', values: 2x30}
      - {series: 'dhp_sidecar_cluster_members{instance="b"}', values: 3x30}
      - {series: 'dhp_sidecar_cluster_members_reached{instance="b"}', values: 3x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarMemberUnreachable
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a cannot reach a member of its cluster
              runbook: docs/runbook.md#dhpsidecarmemberunreachable
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_cluster_members{instance="a"}', values: 3x30}
      - {series: 'dhp_sidecar_cluster_members_reached{instance="a"}', values: 1x30}
      - {series: 'dhp_sidecar_cluster_members{instance="b"}', values: 3x30}
      - {series: 'dhp_sidecar_cluster_members_reached{instance="b"}', values: 2x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarNoMajority
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: Sidecar a cannot reach a majority of its cluster
              runbook: docs/runbook.md#dhpsidecarnomajority
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_orphaned_total{reason="agent_gone", instance="a"}', values: 0+1x30}
      - {series: 'dhp_sidecar_orphaned_total{reason="drain", instance="b"}', values: 0+1x30}
      - {series: 'dhp_sidecar_orphaned_total{reason="agent_gone", instance="b"}', values: 0x10 50x19}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarRunsKeepFailing
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a keeps losing runs at its agent
              runbook: docs/runbook.md#dhpsidecarrunskeepfailing
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_dead_letters_total{instance="a"}', values: 0x5 1x24}
      - {series: 'dhp_sidecar_dead_letters_total{instance="b"}', values: 1x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarDeadLetters
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a has given up a task
              runbook: docs/runbook.md#dhpsidecardeadletters
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_reviews_open{instance="a"}', values: 0x10 1x200}
      - {series: 'dhp_sidecar_reviews_open{instance="b"}', values: 0x210}
    alert_rule_test:
      - eval_time: 3h
        alertname: DhpSidecarReviewNeeded
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a has a task that waits for an operator
              runbook: docs/runbook.md#dhpsidecarreviewneeded
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_push_given_up_total{instance="a"}', values: 0x5 1x24}
      - {series: 'dhp_sidecar_push_given_up_total{instance="b"}', values: 0x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarWebhooksAbandoned
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a has stopped delivering to a webhook
              runbook: docs/runbook.md#dhpsidecarwebhooksabandoned
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_calls_unattributed_total{reason="ambiguous", instance="a"}', values: 0+1x30}
      - {series: 'dhp_sidecar_calls_unattributed_total{reason="no_run", instance="b"}', values: 0+1x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarCallsUnrecorded
        exp_alerts:
          - exp_labels: {instance: a, severity: warning, reason: ambiguous}
            exp_annotations:
              summary: Sidecar a forwards its agent's calls without recording them
              runbook: docs/runbook.md#dhpsidecarcallsunrecorded
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_owner_failures_total{instance="a"}', values: 0x10 1x19}
      - {series: 'dhp_sidecar_owner_failures_total{instance="b"}', values: 0x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: DhpSidecarInternalErrors
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: Sidecar a has hit an internal error
              runbook: docs/runbook.md#dhpsidecarinternalerrors
  # A resolved review raises no alert.
  - interval: 1m
    input_series:
      - {series: 'dhp_sidecar_reviews_open{instance="b"}', values: 1x118 0x2}
    alert_rule_test:
      - {eval_time: 2h, alertname: DhpSidecarReviewNeeded, exp_alerts: []}
