# Alert rules for the metrics at /metrics/fleet: see docs/operations/metrics.md.
groups:
  - name: dtq
    rules:
      - alert: DtqStoreDown
        expr: dtq_store_up == 0 or absent(dtq_store_up)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The store is not responding, or Prometheus cannot scrape /metrics/fleet."

      - alert: DtqQueuesUnreadable
        expr: dtq_queues_unreadable > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Unreadable queues: {{ $value }}. A node is down, or data is corrupt. Run `dtq doctor` to list them."

      # If your workers scale to zero, raise `for` above the time that one needs to start.
      - alert: DtqNoWorker
        expr: dtq_queue_workers == 0 and dtq_queue_desired_slots > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Tasks are waiting, and no worker is serving {{ $labels.queue }}."

      - alert: DtqTasksWait
        expr: >-
          dtq_queue_oldest_queued_seconds > 300
          unless dtq_queue_paused > 0
          unless min_over_time(dtq_queue_unpaused_tasks[5m]) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The oldest ready task in {{ $labels.queue }} has waited {{ $value | humanizeDuration }}."

      # Tasks are retried for hours before they become dead letters. `dtq failures` shows the errors behind the next four rules.
      # `max_over_time` bridges a scrape in which the tasks were not seen.
      - alert: DtqVersionFailing
        expr: max_over_time(dtq_failing_tasks{suspected_version!=""}[1m]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Version {{ $labels.suspected_version }} is failing in {{ $labels.queue }}. Affected tasks: {{ $value }}."

      - alert: DtqGroupFailing
        expr: max_over_time(dtq_failing_tasks{group!=""}[1m]) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The group {{ $labels.group }} is failing in {{ $labels.queue }}. Affected tasks: {{ $value }}."

      - alert: DtqTasksFailing
        expr: max_over_time(dtq_failing_tasks{group="", suspected_version=""}[1m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Tasks keep failing in {{ $labels.queue }}. Affected tasks: {{ $value }}."

      - alert: DtqTasksFailingForLong
        expr: dtq_queue_oldest_failing_seconds > 1800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A task in {{ $labels.queue }} has been failing for {{ $value | humanizeDuration }}."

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

      # Only a relay can count the rows of an outbox. Remove this rule for a week after you retire one.
      - alert: DtqNoRelay
        expr: dtq_outbox_relays == 0 and max_over_time(dtq_outbox_relays[7d]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No relay is running, so committed tasks stay in the outbox. Start a worker that calls `app.outbox`."

      - alert: DtqOutboxStuck
        expr: dtq_outbox_relays_failing > 0 or dtq_outbox_oldest_seconds > 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Committed tasks are stuck in the outbox. Run `dtq doctor` to see why."

      - alert: DtqOutboxRowsFailing
        expr: dtq_outbox_failing > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Outbox rows that cannot be applied: {{ $value }}. Run `dtq doctor` to see the error."
