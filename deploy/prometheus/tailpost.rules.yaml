# Alerts on tailpost's metrics, with the limits of `tailpost alert check`: a test holds the two against each other. For another
# --metrics-prefix, put it in the place of `tailpost_`.
groups:
  - name: tailpost
    rules:
      - alert: TailpostUnreachable
        expr: absent(tailpost_up)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No tailpost is scraped
          description: Nothing gives tailpost's metrics. See whether the process runs, and whether Prometheus reaches its --http address.
      - alert: TailpostFailed
        expr: tailpost_state{state="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} ended"
          description: "It cannot go on by itself. tailpost status and the log say why, with the remedy."
      - alert: TailpostDown
        expr: max by (pipeline) (tailpost_state{state=~"starting|waiting"}) == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} does not stream"
          description: "It waits for something to heal. /readyz says for what. Events stay in the database's log."
      - alert: TailpostNotCaptured
        expr: tailpost_not_captured == 1
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} misses changes of a selected table"
          description: "/readyz and the log name the table and the remedy. Events may be lost until then."
      - alert: TailpostDeadLetters
        expr: sum by (pipeline) (increase(tailpost_events_dead_lettered_total[15m])) >= 1
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} parks events"
          description: "{{ $value | humanize }} dead letters within 15 minutes."
      - alert: TailpostRestarts
        expr: increase(tailpost_restarts_total[1h]) >= 50
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} is started again and again"
          description: "{{ $value | humanize }} restarts of its source or sink within an hour."
      - alert: TailpostPendingEvents
        expr: tailpost_pending_events + tailpost_in_flight_events * (tailpost_oldest_unpublished_seconds >= bool 1) >= 200
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} is behind"
          description: "{{ $value | humanize }} events are read and wait."
      - alert: TailpostOldestUnpublished
        expr: tailpost_oldest_unpublished_seconds >= 900
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has old events"
          description: "Its oldest unpublished event is {{ $value | humanizeDuration }} old."
      - alert: TailpostStalled
        expr: tailpost_stalled_seconds >= 600
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} stands still"
          description: "Nothing was acknowledged for {{ $value | humanizeDuration }} though there is something to do."
      - alert: TailpostLag
        expr: tailpost_source_lag_bytes >= 1073741824
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} is behind"
          description: "{{ $value | humanize1024 }}B of the database's log are not acknowledged."
