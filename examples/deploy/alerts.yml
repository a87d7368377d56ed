# Alert rules for the metrics of /metrics/fleet: see docs/operations/metrics.md.
groups:
  - name: dtq
    rules:
      - alert: DtqStoreDown
        expr: dtq_store_up == 0 or absent(dtq_store_up)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The store does not reply, or Prometheus cannot read /metrics/fleet."

      - alert: DtqQueuesUnreadable
        expr: dtq_queues_unreadable > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} queues cannot be read: a node is down, or data is damaged. `dtq doctor` names them."

      - alert: DtqNoWorker
        expr: dtq_fleet_workers == 0 and sum without (queue) (dtq_queue_desired_slots) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Tasks are waiting, and no worker is running."

      - alert: DtqTasksWait
        expr: dtq_queue_oldest_queued_seconds > 300 unless dtq_queue_paused > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The oldest ready task of {{ $labels.queue }} has waited {{ $value | humanizeDuration }}."

      - alert: DtqNewDeadLetters
        expr: increase(dtq_queue_finished_total{status="dead_lettered"}[15m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.queue }} has new dead letters."

      - alert: DtqQueuePaused
        expr: dtq_queue_paused > 0
        for: 12h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.queue }} has been paused for over 12 hours."

      - alert: DtqScheduleLate
        expr: dtq_schedule_late_seconds > 60
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The schedule {{ $labels.schedule }} is {{ $value | humanizeDuration }} late."

      - alert: DtqOutboxStuck
        expr: dtq_outbox_relays_failing > 0 or dtq_outbox_oldest_seconds > 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Committed tasks do not leave the outbox. `doctor` shows why."

      - alert: DtqOutboxRowsFailing
        expr: dtq_outbox_failing > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} rows in the outbox cannot be applied."
