# Each alert fires when it should, not before, and resolves: promtool test rules gpupool.rules.test.yml
rule_files: [gpupool.rules.yml]
evaluation_interval: 1m

tests:
  - name: utilisation under the bound for five minutes
    interval: 1m
    input_series:
      - series: 'gpupool_alert_bound{job="gpupool", bound="utilisation_below"}'
        values: '0.5x120'
      - series: 'gpupool_gpus{job="gpupool", instance="g:1", pool="p", model="H100-80GB", state="free"}'
        values: '4x120'
      - series: 'gpupool_gpus{job="gpupool", instance="g:1", pool="p", model="H100-80GB", state="full"}'
        values: '4x120'
      - series: 'gpupool_pool_utilisation_ratio{job="gpupool", instance="g:1", pool="p", model="H100-80GB"}'
        values: '0.8x4 0.3x10 0.6x60'
    alert_rule_test:
      - {alertname: GpupoolUtilisationLow, eval_time: 4m, exp_alerts: []}
      - {alertname: GpupoolUtilisationLow, eval_time: 9m, exp_alerts: []}
      - {alertname: GpupoolUtilisationLow, eval_time: 20m, exp_alerts: []}
      - alertname: GpupoolUtilisationLow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: info, job: gpupool, pool: p}
            exp_annotations:
              summary: GPU utilisation of pool p is 30%.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolutilisationlow

  - name: more than five wait
    interval: 1m
    input_series:
      - series: 'gpupool_alert_bound{job="gpupool", bound="waiting_above"}'
        values: '5x120'
      - series: 'gpupool_queue_tasks{job="gpupool", instance="g:1", pool="p", priority="high"}'
        values: '1x120'
      - series: 'gpupool_queue_tasks{job="gpupool", instance="g:1", pool="p", priority="normal"}'
        values: '4x4 5x5 0x60'
    alert_rule_test:
      - {alertname: GpupoolTasksWaiting, eval_time: 4m, exp_alerts: []}
      - {alertname: GpupoolTasksWaiting, eval_time: 20m, exp_alerts: []}
      - alertname: GpupoolTasksWaiting
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, pool: p}
            exp_annotations:
              summary: "6 tasks are queued in pool p."
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupooltaskswaiting

  - name: someone has waited for more than half of his time
    interval: 1m
    input_series:
      - series: 'gpupool_alert_bound{job="gpupool", bound="waited_of_ttl_above"}'
        values: '0.5x120'
      - series: 'gpupool_queue_oldest_ttl_ratio{job="gpupool", instance="g:1", pool="p", priority="low"}'
        values: '0.5x5 0.6x5 0x60'
    alert_rule_test:
      - {alertname: GpupoolWaitNearsTTL, eval_time: 4m, exp_alerts: []}
      - {alertname: GpupoolWaitNearsTTL, eval_time: 20m, exp_alerts: []}
      - alertname: GpupoolWaitNearsTTL
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, pool: p, priority: low}
            exp_annotations:
              summary: A task of priority low in pool p has used 60% of its queue TTL.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolwaitnearsttl

  - name: four carves fail at once; one alone is no alert
    interval: 1m
    input_series:
      - series: 'gpupool_alert_bound{job="gpupool", bound="carves_failed_above"}'
        values: '2x120'
      - series: 'gpupool_carves_failed_total{job="gpupool", instance="g:1", pool="p", model="H100-80GB"}'
        values: '0x9 1x20 5x60'
    alert_rule_test:
      - {alertname: GpupoolCarvesFail, eval_time: 8m, exp_alerts: []}
      - {alertname: GpupoolCarvesFail, eval_time: 15m, exp_alerts: []}
      - {alertname: GpupoolCarvesFail, eval_time: 60m, exp_alerts: []}
      - alertname: GpupoolCarvesFail
        eval_time: 32m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, pool: p}
            exp_annotations:
              summary: Slice creation failed 4 times in ten minutes in pool p.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcarvesfail

  - name: two GPUs break and are mended
    interval: 1m
    input_series:
      - series: 'gpupool_gpus{job="gpupool", instance="g:1", pool="p", model="H100-80GB", state="broken"}'
        values: '0x4 2x5 0x60'
      - series: 'gpupool_gpus{job="gpupool", instance="g:1", pool="p", model="H100-80GB", state="suspect"}'
        values: '0x120'
      - series: 'gpupool_gpus{job="gpupool", instance="g:1", pool="p", model="H100-80GB", state="unreachable"}'
        values: '0x120'
    alert_rule_test:
      - {alertname: GpupoolGPUUnhealthy, eval_time: 4m, exp_alerts: []}
      - {alertname: GpupoolGPUUnhealthy, eval_time: 5m, exp_alerts: []}
      - {alertname: GpupoolGPUUnhealthy, eval_time: 20m, exp_alerts: []}
      - alertname: GpupoolGPUUnhealthy
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, pool: p, model: H100-80GB, state: broken}
            exp_annotations:
              summary: "2 GPUs (H100-80GB) of pool p are broken."
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolgpuunhealthy

  - name: the driver wants a GPU drained, and it is reset
    interval: 1m
    input_series:
      - series: 'gpupool_gpu_verdicts{job="gpupool", instance="g:1", pool="p", model="H100-80GB", by="driver", verdict="drain"}'
        values: '0x4 1x10 0x60'
      - series: 'gpupool_gpu_verdicts{job="gpupool", instance="g:1", pool="p", model="H100-80GB", by="driver", verdict="broken"}'
        values: '1x120'
      - series: 'gpupool_gpu_verdicts{job="gpupool", instance="g:1", pool="p", model="H100-80GB", by="operator", verdict="drain"}'
        values: '1x120'
    alert_rule_test:
      - {alertname: GpupoolGPUSetAside, eval_time: 4m, exp_alerts: []}
      - {alertname: GpupoolGPUSetAside, eval_time: 20m, exp_alerts: []}
      - alertname: GpupoolGPUSetAside
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, pool: p, model: H100-80GB, verdict: drain}
            exp_annotations:
              summary: "1 GPUs (H100-80GB) of pool p were made unschedulable by the driver (drain)."
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolgpusetaside

  - name: a pool falls back to static and returns
    interval: 1m
    input_series:
      - series: 'gpupool_pool_fallen_back{job="gpupool", instance="g:1", pool="p"}'
        values: '0x4 1x5 0x60'
    alert_rule_test:
      - {alertname: GpupoolFellBack, eval_time: 4m, exp_alerts: []}
      - {alertname: GpupoolFellBack, eval_time: 20m, exp_alerts: []}
      - alertname: GpupoolFellBack
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, pool: p}
            exp_annotations:
              summary: Pool p is in a more conservative mode than configured.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolfellback

  - name: the disk is slow for twenty minutes
    interval: 1m
    input_series:
      - series: 'gpupool_alert_bound{job="gpupool", bound="journal_above"}'
        values: '0.1x120'
      - series: 'gpupool_journal_commit_seconds_bucket{job="gpupool", instance="g:1", le="0.1"}'
        values: '0+60x10 600x20 600+60x60'
      - series: 'gpupool_journal_commit_seconds_bucket{job="gpupool", instance="g:1", le="0.5"}'
        values: '0+60x10 600+60x20 1800+60x60'
      - series: 'gpupool_journal_commit_seconds_bucket{job="gpupool", instance="g:1", le="+Inf"}'
        values: '0+60x10 600+60x20 1800+60x60'
    alert_rule_test:
      - {alertname: GpupoolJournalSlow, eval_time: 9m, exp_alerts: []}
      - {alertname: GpupoolJournalSlow, eval_time: 60m, exp_alerts: []}
      - alertname: GpupoolJournalSlow
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: critical, job: gpupool, instance: "g:1"}
            exp_annotations:
              summary: The p99 journal commit latency is 496ms, which delays every write.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupooljournalslow

  - name: nobody leads of two servers, one does again, and both are down
    interval: 1m
    input_series:
      - series: 'gpupool_leader{job="gpupool", instance="g:1"}'
        values: '1x4 0x10 0x20 _x20'
      - series: 'gpupool_leader{job="gpupool", instance="g:2"}'
        values: '0x4 0x10 1x20 _x20'
    alert_rule_test:
      - {alertname: GpupoolNoLeader, eval_time: 4m, exp_alerts: []}
      - {alertname: GpupoolNoLeader, eval_time: 5m, exp_alerts: []}
      - {alertname: GpupoolNoLeader, eval_time: 20m, exp_alerts: []}
      - alertname: GpupoolNoLeader
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: gpupool}
            exp_annotations:
              summary: gpupool has no leader, or no server responds. Running tasks continue, but no new ones start.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolnoleader
      - alertname: GpupoolNoLeader
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: gpupool}
            exp_annotations:
              summary: gpupool has no leader, or no server responds. Running tasks continue, but no new ones start.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolnoleader

  - name: a tenant waits for what it is guaranteed
    interval: 1m
    input_series:
      - series: 'gpupool_tenant_held_gpus{job="gpupool", instance="g:1", tenant="t"}'
        values: '1x30 4x60'
      - series: 'gpupool_tenant_guaranteed_gpus{job="gpupool", instance="g:1", tenant="t"}'
        values: '4x120'
      - series: 'gpupool_tenant_waiting_tasks{job="gpupool", instance="g:1", tenant="t"}'
        values: '0x4 3x100'
    alert_rule_test:
      - {alertname: GpupoolQuotaStarved, eval_time: 4m, exp_alerts: []}
      - {alertname: GpupoolQuotaStarved, eval_time: 19m, exp_alerts: []}
      - {alertname: GpupoolQuotaStarved, eval_time: 40m, exp_alerts: []}
      - alertname: GpupoolQuotaStarved
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, instance: "g:1", tenant: t}
            exp_annotations:
              summary: Tenant t has queued tasks but holds 1 GPUs, below its guaranteed quota.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolquotastarved

  - name: a team waits for what it is guaranteed
    interval: 1m
    input_series:
      - series: 'gpupool_team_held_gpus{job="gpupool", instance="g:1", team="vision"}'
        values: '1x30'
      - series: 'gpupool_team_guaranteed_gpus{job="gpupool", instance="g:1", team="vision"}'
        values: '4x30'
      - series: 'gpupool_team_waiting_tasks{job="gpupool", instance="g:1", team="vision"}'
        values: '3x30'
    alert_rule_test:
      - alertname: GpupoolQuotaStarved
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, instance: "g:1", team: vision}
            exp_annotations:
              summary: Team vision has queued tasks but holds 1 GPUs, below its guaranteed quota.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolquotastarved

  - name: slices are not freed for twenty minutes
    interval: 1m
    input_series:
      - series: 'gpupool_alert_bound{job="gpupool", bound="overdue_above"}'
        values: '600x120'
      - series: 'gpupool_parts_freeing_oldest_seconds{job="gpupool", instance="g:1", pool="p"}'
        values: '0+60x20 0x60'
    alert_rule_test:
      - {alertname: GpupoolSlicesOverdue, eval_time: 9m, exp_alerts: []}
      - {alertname: GpupoolSlicesOverdue, eval_time: 30m, exp_alerts: []}
      - alertname: GpupoolSlicesOverdue
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, pool: p}
            exp_annotations:
              summary: Slices of pool p should have been freed 12m 0s ago.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolslicesoverdue

  - name: a tenth of a core for forty minutes
    interval: 1m
    input_series:
      - series: 'gpupool_alert_bound{job="gpupool", bound="cpu_below"}'
        values: '0.05x120'
      - series: 'process_cpu_seconds_total{job="gpupool", instance="g:1"}'
        values: '0+6x40 240x60'
    alert_rule_test:
      - {alertname: GpupoolCostsCPU, eval_time: 10m, exp_alerts: []}
      - {alertname: GpupoolCostsCPU, eval_time: 60m, exp_alerts: []}
      - alertname: GpupoolCostsCPU
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: info, job: gpupool, instance: "g:1"}
            exp_annotations:
              summary: The gpupool server uses 10% of a core at g:1.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcostscpu

  - name: twice the memory for forty minutes
    interval: 1m
    input_series:
      - series: 'gpupool_alert_bound{job="gpupool", bound="memory_below"}'
        values: '104857600x120'
      - series: 'process_resident_memory_bytes{job="gpupool", instance="g:1"}'
        values: '209715200x40 52428800x60'
    alert_rule_test:
      - {alertname: GpupoolCostsMemory, eval_time: 10m, exp_alerts: []}
      - {alertname: GpupoolCostsMemory, eval_time: 60m, exp_alerts: []}
      - alertname: GpupoolCostsMemory
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: info, job: gpupool, instance: "g:1"}
            exp_annotations:
              summary: The gpupool server uses 200MiB of memory at g:1.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcostsmemory

  - name: models late
    interval: 1m
    input_series:
      - series: 'gpupool_model_objective_seconds_total{job="gpupool", instance="g:1", model="m", objective="kept"}'
        values: '0+30x120'
      - series: 'gpupool_model_objective_seconds_total{job="gpupool", instance="g:1", model="m", objective="missed"}'
        values: '0x40 30+30x79'
    alert_rule_test:
      - {alertname: GpupoolModelsLate, eval_time: 30m, exp_alerts: []}
      - alertname: GpupoolModelsLate
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool}
            exp_annotations:
              summary: Model streams miss their token latency SLO 50% of the time.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolmodelslate

  - name: what is recorded, models weighed by their GPUs, and what is saved
    interval: 1m
    input_series:
      - series: 'gpupool_gpus{job="gpupool", instance="g:1", pool="p", model="H100-80GB", state="full"}'
        values: '6x120'
      - series: 'gpupool_gpus{job="gpupool", instance="g:1", pool="p", model="A100-80GB", state="free"}'
        values: '2x120'
      - series: 'gpupool_pool_utilisation_ratio{job="gpupool", instance="g:1", pool="p", model="H100-80GB"}'
        values: '0.8x120'
      - series: 'gpupool_pool_utilisation_ratio{job="gpupool", instance="g:1", pool="p", model="A100-80GB"}'
        values: '0x120'
      - series: 'gpupool_held_gpus{job="gpupool", instance="g:1", pool="p", model="H100-80GB"}'
        values: '4x120'
      - series: 'gpupool_held_gpu_seconds_total{job="gpupool", instance="g:1", pool="p"}'
        values: '0+60x120'
      - series: 'gpupool_static_gpu_seconds_total{job="gpupool", instance="g:1", pool="p"}'
        values: '0+240x120'
    promql_expr_test:
      - expr: gpupool:pool_utilisation:ratio
        eval_time: 70m
        exp_samples: [{labels: 'gpupool:pool_utilisation:ratio{job="gpupool", pool="p"}', value: 0.6000000000000001}]
      - expr: gpupool:pool_held:ratio
        eval_time: 70m
        exp_samples: [{labels: 'gpupool:pool_held:ratio{job="gpupool", pool="p"}', value: 0.5}]
      - expr: gpupool:saved_gpus:ratio_1h
        eval_time: 70m
        exp_samples: [{labels: 'gpupool:saved_gpus:ratio_1h{job="gpupool", pool="p"}', value: 0.75}]

  - name: GpupoolModelRequestsBad
    interval: 1m
    input_series:
      - series: 'gpupool_model_good_requests_total{job="gpupool", model="m", verdict="bad"}'
        values: '0 1x20 2+1x40'
      - series: 'gpupool_model_good_requests_total{job="gpupool", model="m", verdict="good"}'
        values: '0+1x60'
    alert_rule_test:
      - {alertname: GpupoolModelRequestsBad, eval_time: 12m, exp_alerts: []}
      - alertname: GpupoolModelRequestsBad
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, job: gpupool, model: m}
            exp_annotations:
              summary: Model m has 50% bad requests.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolmodelrequestsbad

  - name: GpupoolKeyExpiresSoon
    interval: 1m
    input_series:
      - series: 'gpupool_key_expiry_seconds{job="gpupool", tenant="t"}'
        values: '606000-60x60'
    alert_rule_test:
      - {alertname: GpupoolKeyExpiresSoon, eval_time: 10m, exp_alerts: []}
      - alertname: GpupoolKeyExpiresSoon
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, tenant: t}
            exp_annotations:
              summary: An inference key of tenant t expires within a week.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolkeyexpiressoon

  - name: GpupoolCertificateExpiresSoon
    interval: 1m
    input_series:
      - series: 'gpupool_tls_certificate_expiry_seconds{job="gpupool", instance="a"}'
        values: '1210800-60x60'
    alert_rule_test:
      - {alertname: GpupoolCertificateExpiresSoon, eval_time: 10m, exp_alerts: []}
      - alertname: GpupoolCertificateExpiresSoon
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, instance: a}
            exp_annotations:
              summary: The TLS certificate of a has less than two weeks left.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcertificateexpiressoon

  - name: GpupoolCredentialsRefused
    interval: 1m
    input_series:
      - series: 'gpupool_kubernetes_credentials_refused{job="gpupool", instance="a"}'
        values: '0x10 1x10'
    alert_rule_test:
      - {alertname: GpupoolCredentialsRefused, eval_time: 10m, exp_alerts: []}
      - alertname: GpupoolCredentialsRefused
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: gpupool, instance: a}
            exp_annotations:
              summary: Kubernetes refuses the credentials of a, so no GPU pod starts. Restart that server, or renew its kubeconfig.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolcredentialsrefused

  - name: GpupoolEnginesFail
    interval: 1m
    input_series:
      - series: 'gpupool_model_engine_transitions_total{job="gpupool", model="m", phase="stopped", reason="failed"}'
        values: '1x20 2x10 3x30'
      - series: 'gpupool_model_engine_transitions_total{job="gpupool", model="m", phase="stopped", reason="idle"}'
        values: '0+1x60'
    alert_rule_test:
      - {alertname: GpupoolEnginesFail, eval_time: 25m, exp_alerts: []}
      - alertname: GpupoolEnginesFail
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, model: m}
            exp_annotations:
              summary: Engines of model m keep failing.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolenginesfail

  - name: GpupoolConfigRefused
    interval: 1m
    input_series:
      - series: 'gpupool_config_last_reload_successful{job="gpupool"}'
        values: '1x10 0x20'
    alert_rule_test:
      - {alertname: GpupoolConfigRefused, eval_time: 12m, exp_alerts: []}
      - alertname: GpupoolConfigRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool}
            exp_annotations:
              summary: The configuration file, or an entry of it, was refused and is not in force.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolconfigrefused

  - name: GpupoolRestartNeeded
    interval: 1m
    input_series:
      - series: 'gpupool_config_keys_awaiting_restart{job="gpupool"}'
        values: '2x90'
    alert_rule_test:
      - {alertname: GpupoolRestartNeeded, eval_time: 30m, exp_alerts: []}
      - alertname: GpupoolRestartNeeded
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: info, job: gpupool}
            exp_annotations:
              summary: 2 changed keys of the configuration file take effect only at the next restart.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolrestartneeded

  - name: GpupoolModelLacksCopies
    interval: 1m
    input_series:
      - series: 'gpupool_model_missing_copies{job="gpupool", model="m"}'
        values: '1x10 0x5 1x30'
    alert_rule_test:
      - {alertname: GpupoolModelLacksCopies, eval_time: 10m, exp_alerts: []}
      - alertname: GpupoolModelLacksCopies
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, job: gpupool, model: m}
            exp_annotations:
              summary: Model m lacks 1 of its minimum replicas.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolmodellackscopies

  - name: GpupoolModelBlockedByJobs
    interval: 1m
    input_series:
      - series: 'gpupool_model_blocked_by_jobs{job="gpupool", model="m"}'
        values: '_x10 1x10'
    alert_rule_test:
      - {alertname: GpupoolModelBlockedByJobs, eval_time: 9m, exp_alerts: []}
      - alertname: GpupoolModelBlockedByJobs
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, job: gpupool, model: m}
            exp_annotations:
              summary: No engine serves model m, because jobs hold the GPUs.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolmodelblockedbyjobs

  - name: GpupoolRolloutFailed
    interval: 1m
    input_series:
      - series: 'gpupool_model_rollout_failed{job="gpupool", model="m"}'
        values: '0x10 1x10'
    alert_rule_test:
      - {alertname: GpupoolRolloutFailed, eval_time: 9m, exp_alerts: []}
      - alertname: GpupoolRolloutFailed
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: gpupool, model: m}
            exp_annotations:
              summary: The latest revision of model m has failed.
              runbook_url: https://github.com/gpupool/gpupool/blob/main/docs/monitoring.md#gpupoolrolloutfailed
