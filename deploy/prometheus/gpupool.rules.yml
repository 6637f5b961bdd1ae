# Recording rules and alerts for gpupool. docs/monitoring.md says how to load them, and what to do
# when one fires. They read Prometheus 2.42 (Debian 12) and later; the job must be named gpupool.
#
# The thresholds come from gpupool's configuration (sections alerts and agent) through the metric
# gpupool_alert_bound, so that they are set in one place. Only the durations are set here.
groups:
  - name: gpupool-recorded
    rules:
      - record: gpupool:usable_gpus:sum
        expr: sum by (job, pool, model) (gpupool_gpus{state=~"free|part|full"})
      - record: gpupool:pool_utilisation:ratio # models weigh by their number of GPUs
        expr: |
          sum by (job, pool) (max by (job, pool, model) (gpupool_pool_utilisation_ratio) * gpupool:usable_gpus:sum)
            / sum by (job, pool) (gpupool:usable_gpus:sum > 0 and max by (job, pool, model) (gpupool_pool_utilisation_ratio))
      - record: gpupool:pool_held:ratio
        expr: sum by (job, pool) (gpupool_held_gpus) / sum by (job, pool) (gpupool:usable_gpus:sum > 0)
      - record: gpupool:queue_tasks:sum
        expr: sum by (job, pool) (gpupool_queue_tasks)
      - record: gpupool:task_wait_seconds:p99_1h
        expr: histogram_quantile(0.99, sum by (job, pool, priority, le) (rate(gpupool_task_wait_seconds_bucket[1h])))
      - record: gpupool:task_wait_seconds:mean_1h
        expr: sum by (job, pool, priority) (rate(gpupool_task_wait_seconds_sum[1h])) / (sum by (job, pool, priority) (rate(gpupool_task_wait_seconds_count[1h])) > 0)
      - record: gpupool:journal_commit_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(gpupool_journal_commit_seconds_bucket[5m])))
      - record: gpupool:saved_gpus:ratio_1h
        expr: 1 - sum by (job, pool) (rate(gpupool_held_gpu_seconds_total[1h])) / (sum by (job, pool) (rate(gpupool_static_gpu_seconds_total[1h])) > 0)

  - name: gpupool-alerts
    rules:
      - alert: GpupoolUtilisationLow
        expr: gpupool:pool_utilisation:ratio < on (job) group_left () max by (job) (gpupool_alert_bound{bound="utilisation_below"})
        for: 5m
        labels: {severity: info}
        annotations:
          summary: GPU utilisation of pool {{ $labels.pool }} is {{ $value | humanizePercentage }}.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolutilisationlow

      - alert: GpupoolTasksWaiting
        expr: gpupool:queue_tasks:sum > on (job) group_left () max by (job) (gpupool_alert_bound{bound="waiting_above"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tasks are queued in pool {{ $labels.pool }}."
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupooltaskswaiting

      - alert: GpupoolWaitNearsTTL
        expr: max by (job, pool, priority) (gpupool_queue_oldest_ttl_ratio) > on (job) group_left () max by (job) (gpupool_alert_bound{bound="waited_of_ttl_above"})
        labels: {severity: warning}
        annotations:
          summary: A task of priority {{ $labels.priority }} in pool {{ $labels.pool }} has used {{ $value | humanizePercentage }} of its queue TTL.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolwaitnearsttl

      - alert: GpupoolCarvesFail
        expr: sum by (job, pool) (increase(gpupool_carves_failed_total[10m])) > on (job) group_left () max by (job) (gpupool_alert_bound{bound="carves_failed_above"})
        labels: {severity: warning}
        annotations:
          summary: Slice creation failed {{ $value | humanize }} times in ten minutes in pool {{ $labels.pool }}.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcarvesfail

      - alert: GpupoolGPUUnhealthy
        expr: sum by (job, pool, model, state) (gpupool_gpus{state=~"suspect|broken|unreachable"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} GPUs ({{ $labels.model }}) of pool {{ $labels.pool }} are {{ $labels.state }}."
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolgpuunhealthy

      - alert: GpupoolGPUSetAside
        expr: sum by (job, pool, model, verdict) (gpupool_gpu_verdicts{by="driver", verdict=~"cordon|drain"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} GPUs ({{ $labels.model }}) of pool {{ $labels.pool }} were made unschedulable by the driver ({{ $labels.verdict }})."
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolgpusetaside

      - alert: GpupoolFellBack
        expr: max by (job, pool) (gpupool_pool_fallen_back) == 1
        labels: {severity: warning}
        annotations:
          summary: Pool {{ $labels.pool }} is in a more conservative mode than configured.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolfellback

      - alert: GpupoolJournalSlow
        expr: gpupool:journal_commit_seconds:p99_5m > on (job) group_left () max by (job) (gpupool_alert_bound{bound="journal_above"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The p99 journal commit latency is {{ $value | humanizeDuration }}, which delays every write.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupooljournalslow

      - alert: GpupoolNoLeader
        expr: (max by (job) (gpupool_leader{job="gpupool"}) == 0) or absent(gpupool_leader{job="gpupool"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: gpupool has no leader, or no server responds. Running tasks continue, but no new ones start.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolnoleader

      - alert: GpupoolQuotaStarved # for: what a reclaim may take, min_runtime and a grace
        expr: |
          (gpupool_tenant_held_gpus < gpupool_tenant_guaranteed_gpus) and on (job, instance, tenant) (gpupool_tenant_waiting_tasks > 0)
          or (gpupool_team_held_gpus < gpupool_team_guaranteed_gpus) and on (job, instance, team) (gpupool_team_waiting_tasks > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ with $labels.team }}Team {{ . }}{{ else }}Tenant {{ $labels.tenant }}{{ end }} has queued tasks but holds {{ $value }} GPUs, below its guaranteed quota.'
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolquotastarved

      - alert: GpupoolSlicesOverdue
        expr: max by (job, pool) (gpupool_parts_freeing_oldest_seconds) > on (job) group_left () max by (job) (gpupool_alert_bound{bound="overdue_above"})
        labels: {severity: warning}
        annotations:
          summary: Slices of pool {{ $labels.pool }} should have been freed {{ $value | humanizeDuration }} ago.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolslicesoverdue

      - alert: GpupoolCostsCPU
        expr: sum by (job, instance) (rate(process_cpu_seconds_total{job="gpupool"}[5m])) > on (job) group_left () max by (job) (gpupool_alert_bound{bound="cpu_below"})
        for: 15m
        labels: {severity: info}
        annotations:
          summary: The gpupool server uses {{ $value | humanizePercentage }} of a core at {{ $labels.instance }}.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcostscpu

      - alert: GpupoolCostsMemory
        expr: max by (job, instance) (process_resident_memory_bytes{job="gpupool"}) > on (job) group_left () max by (job) (gpupool_alert_bound{bound="memory_below"})
        for: 15m
        labels: {severity: info}
        annotations:
          summary: The gpupool server uses {{ $value | humanize1024 }}B of memory at {{ $labels.instance }}.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcostsmemory

      - alert: GpupoolModelsLate
        expr: sum by (job) (rate(gpupool_model_objective_seconds_total{objective="missed"}[15m])) / sum by (job) (rate(gpupool_model_objective_seconds_total[15m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Model streams miss their token latency SLO {{ $value | humanizePercentage }} of the time.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolmodelslate

      - alert: GpupoolModelRequestsBad
        expr: sum by (job, model) (rate(gpupool_model_good_requests_total{verdict="bad"}[5m])) / sum by (job, model) (rate(gpupool_model_good_requests_total[5m])) > 0.1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Model {{ $labels.model }} has {{ $value | humanizePercentage }} bad requests.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolmodelrequestsbad

      - alert: GpupoolKeyExpiresSoon
        expr: min by (job, tenant) (gpupool_key_expiry_seconds) < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: An inference key of tenant {{ $labels.tenant }} expires within a week.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolkeyexpiressoon

      - alert: GpupoolCertificateExpiresSoon
        expr: min by (job, instance) (gpupool_tls_certificate_expiry_seconds) < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: The TLS certificate of {{ $labels.instance }} has less than two weeks left.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcertificateexpiressoon

      - alert: GpupoolCredentialsRefused
        expr: max by (job, instance) (gpupool_kubernetes_credentials_refused) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Kubernetes refuses the credentials of {{ $labels.instance }}, so no GPU pod starts. Restart that server, or renew its kubeconfig.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcredentialsrefused

      - alert: GpupoolEnginesFail
        expr: sum by (job, model) (increase(gpupool_model_engine_transitions_total{phase="stopped", reason="failed"}[1h])) >= 2
        labels: {severity: warning}
        annotations:
          summary: Engines of model {{ $labels.model }} keep failing.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolenginesfail

      - alert: GpupoolConfigRefused
        expr: min by (job) (gpupool_config_last_reload_successful) == 0 or max by (job) (gpupool_model_config_problem) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The configuration file, or an entry of it, was refused and is not in force.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolconfigrefused

      - alert: GpupoolRestartNeeded
        expr: max by (job) (gpupool_config_keys_awaiting_restart) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} changed keys of the configuration file take effect only at the next restart."
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolrestartneeded

      - alert: GpupoolModelLacksCopies # for: what a download and a start may take
        expr: max by (job, model) (gpupool_model_missing_copies) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Model {{ $labels.model }} lacks {{ $value }} of its minimum replicas.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolmodellackscopies

      - alert: GpupoolModelBlockedByJobs # for: a borrower's grace period
        expr: max by (job, model) (gpupool_model_blocked_by_jobs) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No engine serves model {{ $labels.model }}, because jobs hold the GPUs.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolmodelblockedbyjobs

      - alert: GpupoolRolloutFailed
        expr: max by (job, model) (gpupool_model_rollout_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The latest revision of model {{ $labels.model }} has failed.
          runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolrolloutfailed
