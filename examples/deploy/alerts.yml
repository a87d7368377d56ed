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

      # This fires for whatever is red on the dashboard and makes `doctor` fail. Route it by its `kind` and `queue` labels.
      # `max_over_time` bridges a scrape in which the problem was not seen. If your workers scale to zero, raise `for` above the
      # time that one needs to start.
      - alert: DtqProblem
        expr: max_over_time(dtq_problems{kind!="unchecked"}[1m]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.kind }} {{ with $labels.queue }}(queue {{ . }}){{ end }}: `dtq doctor` has the details and a remedy."

      - alert: DtqChecksIncomplete
        expr: dtq_problems{kind="unchecked"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The store is too slow for the checks behind DtqProblem. Run `dtq doctor`."

      # Only a relay can count the rows of an outbox. Remove this rule for a week after you retire one.
      - alert: DtqNoRelay
        expr: dtq_outbox_relays == 0 and max_over_time(dtq_outbox_relays[7d]) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No relay is running, so committed tasks stay in the outbox. Start a worker that calls `app.outbox`."
