# Alerts on tailpost's metrics. A test checks that their limits equal the defaults of `tailpost alert check`.
# If you use --metrics-prefix, replace `tailpost` in the metric names with your prefix.
# Sums use `without`, so that an alert keeps the labels by which it is routed, such as `namespace`.
groups:
  - name: tailpost
    rules:
      - alert: TailpostUnreachable
        # The second part finds one dead job among several.
        expr: absent(tailpost_up) or (count by (namespace, job) (last_over_time(tailpost_up[6h])) unless count by (namespace, job) (tailpost_up))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus receives no metrics from tailpost
          description: Check that the tailpost process is running, and that Prometheus can reach its --http address.
      - alert: TailpostFailed
        expr: tailpost_state{state="failed"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has failed"
          description: "The pipeline has stopped. tailpost status has the cause and the remedy, and shows whether the pipeline will start again by itself."
      - alert: TailpostDown
        expr: max without (state, instance, pod) (tailpost_state{state=~"starting|waiting"}) == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} is not streaming"
          description: "The pipeline is still starting, or is retrying after an error. /readyz shows the cause. Events stay in the database's log meanwhile, unless TailpostNotCaptured fires too."
      - alert: TailpostDenied
        expr: tailpost_access_denied == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A server refuses a login, a right or a certificate of pipeline {{ $labels.pipeline }}"
          description: "tailpost status has the server's answer and the remedy. The pipeline goes on by itself once the access is back."
      - alert: TailpostNotCaptured
        expr: tailpost_not_captured == 1
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} misses changes of a selected table"
          description: "/readyz and tailpost's log name the table and the remedy. Events may be lost until the problem is fixed."
      - alert: TailpostLeftOut
        expr: tailpost_left_out_events > 0
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} skips events that its pipeline file no longer selects"
          description: "Put the prefix or table back into the pipeline file, or confirm the change by starting once with --accept-gap."
      - alert: TailpostDropped
        expr: tailpost_dropping_events > 0
        labels: {severity: critical}
        annotations:
          summary: "A target or a consumer drops events of pipeline {{ $labels.pipeline }}"
          description: "Different events have the same id, or a topic has no reader. tailpost status names the cause and the remedy."
      - alert: TailpostUnmarkedRows
        expr: tailpost_marks_failing > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} does not mark the rows that it has delivered"
          description: "tailpost status names the cause and the remedy. Events are not affected."
      - alert: TailpostKeptRows
        expr: tailpost_cleanup_kept_rows > 0
        labels: {severity: warning}
        annotations:
          summary: "The cleanup of pipeline {{ $labels.pipeline }} keeps rows that may not have been delivered"
          description: "tailpost status names the tables. tailpost replay --kept sends the rows that the target lacks, and the cleanup then deletes them."
      - alert: TailpostRefilled
        expr: time() - tailpost_last_refill_timestamp_seconds < 86400
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has refilled a gap in the log from the outbox's rows"
          description: "Some events have come again, and those whose rows were deleted before are missing. tailpost's log has the gap's cause."
      - alert: TailpostHeld
        expr: tailpost_held_events > 0
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} holds {{ $value }} events, because one of their key cannot be sent"
          description: "The other keys go on, for 12 hours at most. tailpost status names the event, its cause and the remedy."
      - alert: TailpostTemporaryCheckpoint
        expr: tailpost_temporary_checkpoint > 0
        labels: {severity: critical}
        annotations:
          summary: "The checkpoint of pipeline {{ $labels.pipeline }} ends with its container"
          description: "The next container cannot know whether events are missing. tailpost status names the cause and the remedy."
      # The slot of a pipeline that keeps up recovers within 30 s, unless an open transaction holds it.
      - alert: TailpostSlot
        expr: (tailpost_slot_left_bytes < tailpost_slot_limit_bytes / 2 unless (tailpost_source_lag_bytes < tailpost_slot_limit_bytes / 4 and tailpost_up == 1)) or (max_over_time(tailpost_slot_left_bytes[2m]) < tailpost_slot_limit_bytes / 2 and resets(tailpost_retained_bytes[2m]) == 0) or tailpost_slot_left_bytes == 0
        labels: {severity: critical}
        annotations:
          summary: "PostgreSQL drops unsent events of pipeline {{ $labels.pipeline }} after {{ $value | humanize1024 }}B more of WAL"
          description: "Let the pipeline catch up, end the server's oldest open transaction, or raise max_slot_wal_keep_size."
      - alert: TailpostBinlog
        expr: tailpost_binlog_left_seconds < tailpost_binlog_window_seconds / 2 or tailpost_binlog_window_seconds == 0
        labels: {severity: critical}
        annotations:
          summary: "The binlog file with unsent events of pipeline {{ $labels.pipeline }} expires in {{ $value | humanizeDuration }}"
          description: "Let the pipeline catch up, or raise the binlog's retention, as tailpost check shows."
      - alert: TailpostOplog
        expr: tailpost_oplog_left_seconds < tailpost_oplog_window_seconds / 2
        labels: {severity: critical}
        annotations:
          summary: "MongoDB's oplog drops unsent events of pipeline {{ $labels.pipeline }} in {{ $value | humanizeDuration }}"
          description: "Let the pipeline catch up, or enlarge the oplog with replSetResizeOplog and storage.oplogMinRetentionHours."
      - alert: TailpostGroup
        expr: tailpost_group_ready == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A machine is not in its group, or a pipeline has no machine
          description: "/readyz of that machine shows the cause. Events of a pipeline without a machine stay in the database's log."
      - alert: TailpostInvalidFile
        expr: tailpost_invalid_pipeline_file == 1
        labels: {severity: warning}
        annotations:
          summary: A changed pipeline file is invalid
          description: "The change has no effect, and the next start of the process would fail. tailpost status names the file and its errors."
      - alert: TailpostAbandonedSlot
        expr: tailpost_abandoned_slot == 1
        labels: {severity: warning}
        annotations:
          summary: A deleted pipeline file has left its slot behind
          description: "The slot makes PostgreSQL keep its log until the disk is full. tailpost status names the slot and the remedy."
      # `increase` ignores the first value of a series, so the next two rules count a new series in full.
      - alert: TailpostDeadLetters
        expr: (sum without (state, instance, pod) (tailpost_dead_letters_stored{state="open"}) or sum without (reason, instance, pod) ((max_over_time(tailpost_events_dead_lettered_total[15m]) unless last_over_time(tailpost_events_dead_lettered_total[6h] offset 15m)) or increase(tailpost_events_dead_lettered_total[15m]))) >= 1
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has dead letters"
          description: "{{ $value | humanize }} dead letters are open. If their store cannot be counted, this many were stored in the last 15 minutes."
      - alert: TailpostSkipped
        expr: sum without (sink, instance, pod) ((max_over_time(tailpost_events_skipped_by_policy_total[15m]) unless last_over_time(tailpost_events_skipped_by_policy_total[6h] offset 15m)) or increase(tailpost_events_skipped_by_policy_total[15m])) >= 1
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} skips events that it cannot deliver"
          description: "An error policy skipped {{ $value | humanize }} events in the last 15 minutes. tailpost's log has the cause of each. The policy dead_letter keeps such events."
      - alert: TailpostRestarts
        expr: increase(tailpost_restarts_total[1h]) >= 50
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} restarts repeatedly"
          description: "The pipeline's source or sink restarted {{ $value | humanize }} times in the last hour."
      - alert: TailpostRetrying
        expr: tailpost_retrying_events >= 50
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} retries many events"
          description: "{{ $value | humanize }} events are being retried. tailpost status names the oldest, with their errors."
      - alert: TailpostPendingEvents
        expr: (tailpost_pending_events + tailpost_in_flight_events) * (tailpost_oldest_unpublished_seconds >= bool 60) >= 200
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} is behind"
          description: "{{ $value | humanize }} events were read and are waiting to be published."
      - alert: TailpostOldestUnpublished
        expr: tailpost_oldest_unpublished_seconds >= 900
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has old unpublished events"
          description: "The oldest unpublished event is {{ $value | humanizeDuration }} old."
      - alert: TailpostStalled
        expr: tailpost_stalled_seconds >= 600
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} is stalled"
          description: "The pipeline has made no progress for {{ $value | humanizeDuration }}. /readyz shows the cause."
      - alert: TailpostLag
        expr: tailpost_source_lag_bytes >= 1073741824
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} is behind"
          description: "{{ $value | humanize1024 }}B of the database's log are not acknowledged."
