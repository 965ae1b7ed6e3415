# Prometheus alert rules for dhp-sidecar. Each alert has an entry of the same name in docs/runbook.md.
groups:
  - name: dhp-sidecar
    rules:
      - alert: DhpSidecarDown
        expr: up == 0 and on (job, instance) max_over_time(dhp_sidecar_build_info[1d])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.instance }} cannot be scraped
          runbook: docs/runbook.md#dhpsidecardown

      - alert: DhpSidecarNotReady
        expr: dhp_sidecar_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.instance }} cannot take work
          runbook: docs/runbook.md#dhpsidecarnotready

      - alert: DhpSidecarStoreOutage
        expr: |
          increase(dhp_sidecar_store_outages_total[5m]) > 0 or increase(dhp_sidecar_renewal_failures_total[5m]) > 3
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.instance }} cannot write to its store
          runbook: docs/runbook.md#dhpsidecarstoreoutage

      - alert: DhpSidecarUnjournalled
        expr: increase(dhp_sidecar_bypassed_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.instance }} passes requests to its agent without a journal
          runbook: docs/runbook.md#dhpsidecarunjournalled

      - alert: DhpSidecarCommitsLost
        expr: increase(dhp_sidecar_store_rewinds_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.instance }} found that the database lost commits
          runbook: docs/runbook.md#dhpsidecarcommitslost

      - alert: DhpSidecarStoreFull
        expr: dhp_sidecar_store_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.instance }} refuses new tasks for lack of room
          runbook: docs/runbook.md#dhpsidecarstorefull

      - alert: DhpSidecarStoreFilling
        expr: |
          dhp_sidecar_store_used_bytes / (dhp_sidecar_store_limit_bytes > 0) > 0.8
          or predict_linear(dhp_sidecar_store_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} will soon have no room for its store
          runbook: docs/runbook.md#dhpsidecarstorefilling

      - alert: DhpSidecarWalLarge
        expr: dhp_sidecar_store_wal_bytes > 64 * 1024 * 1024
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} has a write-ahead log that keeps growing
          runbook: docs/runbook.md#dhpsidecarwallarge

      - alert: DhpSidecarSlowCommits
        expr: histogram_quantile(0.99, rate(dhp_sidecar_append_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} takes over half a second for 1 % of its commits
          runbook: docs/runbook.md#dhpsidecarslowcommits

      - alert: DhpSidecarMemoryExhausted
        expr: increase(dhp_sidecar_memory_refusals_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} refuses requests for lack of memory
          runbook: docs/runbook.md#dhpsidecarmemoryexhausted

      - alert: DhpSidecarLeaseLapsed
        expr: increase(dhp_sidecar_lapses_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} did not renew its lease in time
          runbook: docs/runbook.md#dhpsidecarleaselapsed

      - alert: DhpSidecarMemberUnreachable
        expr: dhp_sidecar_cluster_members_reached < dhp_sidecar_cluster_members
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} cannot reach a member of its cluster
          runbook: docs/runbook.md#dhpsidecarmemberunreachable

      - alert: DhpSidecarNoMajority
        expr: dhp_sidecar_cluster_members_reached * 2 <= (dhp_sidecar_cluster_members > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Sidecar {{ $labels.instance }} cannot reach a majority of its cluster
          runbook: docs/runbook.md#dhpsidecarnomajority

      - alert: DhpSidecarRunsKeepFailing
        expr: |
          sum without (reason) (increase(dhp_sidecar_orphaned_total{reason=~"agent_gone|agent_hangs|resume_failed"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} keeps losing runs at its agent
          runbook: docs/runbook.md#dhpsidecarrunskeepfailing

      - alert: DhpSidecarDeadLetters
        expr: increase(dhp_sidecar_dead_letters_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} has given up a task
          runbook: docs/runbook.md#dhpsidecardeadletters

      - alert: DhpSidecarReviewNeeded
        expr: dhp_sidecar_reviews_open > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} has a task that waits for an operator
          runbook: docs/runbook.md#dhpsidecarreviewneeded

      - alert: DhpSidecarWebhooksAbandoned
        expr: increase(dhp_sidecar_push_given_up_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} has stopped delivering to a webhook
          runbook: docs/runbook.md#dhpsidecarwebhooksabandoned

      - alert: DhpSidecarCallsUnrecorded
        expr: increase(dhp_sidecar_calls_unattributed_total{reason="ambiguous"}[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} forwards its agent's calls without recording them
          runbook: docs/runbook.md#dhpsidecarcallsunrecorded

      - alert: DhpSidecarInternalErrors
        expr: |
          increase(dhp_sidecar_background_failures_total[15m]) > 0
          or increase(dhp_sidecar_owner_failures_total[15m]) > 0
          or increase(dhp_sidecar_recovery_failures_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Sidecar {{ $labels.instance }} has hit an internal error
          runbook: docs/runbook.md#dhpsidecarinternalerrors
