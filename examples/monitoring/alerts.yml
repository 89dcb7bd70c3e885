# Alert rules for Prometheus: name this file under `rule_files`. The job that scrapes the nodes is named `lessor`, and
# the one that scrapes `lessor web`, if any, `lessor-work`. If there are several clusters, give the targets of each their
# own value of the label `namespace` or `cluster`. Alerts keep their targets' labels, so you can route by them.

groups:
  - name: lessor
    rules:
      # The search for a leader ignores other labels, because the nodes of one cluster may differ in them, as in `zone`.
      - alert: LessorHasNoLeader
        expr: >-
          group without (instance, pod) (up{job="lessor"} or lessor_leading)
          unless on (job, namespace, cluster) lessor_leading == 1
          or absent(up{job="lessor"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No node leads, so no lease is granted or renewed.
          description: >-
            A leader needs a majority of the nodes. Start those that are down, then check the network between them:
            /readyz of each node says what it misses.

      - alert: LessorNodeDown
        expr: up{job="lessor"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          description: Start it again. Until then, the cluster can lose fewer of the other nodes.

      # A Pending pod has no address, so it is no target, and only the other nodes miss it. A target that is down or not
      # ready has its own alert, so then this one fires only if there are also fewer targets than members. It asks the
      # leader, because a node that is cut off misses healthy nodes. Without a leader, LessorHasNoLeader fires.
      - alert: LessorNodeMissing
        expr: >-
          group without (instance, pod, name) (
            lessor_condition{name="member_down"} == 1 and ignoring (name) lessor_leading == 1
          )
          unless on (job, namespace, cluster) (
            (up{job="lessor"} == 0 or lessor_ready == 0)
            unless on (job, namespace, cluster)
              lessor_members > on (job, namespace, cluster) group_left count by (job, namespace, cluster) (up)
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The leader does not hear from a member of the cluster.
          description: >-
            `lessor doctor` names it. On Kubernetes, look for a Pending pod. Until it is back, the cluster can lose fewer
            of the other nodes.

      - alert: LessorNodeNotReady
        expr: lessor_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} knows no leader, or does not follow the log."
          description: /readyz of this node gives the reason.

      - alert: LessorLeaderChangesOften
        expr: increase(lessor_leader_changes_total[10m]) > 3 and lessor_leading == 1
        labels: {severity: warning}
        annotations:
          summary: "The leader has changed {{ $value | humanize }} times in ten minutes."
          description: >-
            Each change delays all requests. The log of a leader that steps down says why: often a slow disk or a
            machine that stalls.

      - alert: LessorJournalSlow
        expr: histogram_quantile(0.99, rate(lessor_journal_commit_seconds_bucket[5m])) > 0.3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes {{ $value | humanizeDuration }} to write to its disk."
          description: Every grant waits for a majority of the disks. Look for other programs that write to this one.

      - alert: LessorDiskNearlyFull
        expr: lessor_disk_free_bytes < 1024 ^ 3 # the largest snapshot; `lessor doctor` warns at the same level
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left."
          description: A node ends when its disk is full. Make space, or move its data directory to a larger disk.

      - alert: LessorStateNearlyFull
        expr: lessor_state_bytes > 0.8 * 536870912
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The records on {{ $labels.instance }} take {{ $value | humanize1024 }}B of the 512 MiB allowed."
          description: A full state refuses new leases. `lessor ls` shows what is held; delete unused records.

      - alert: LessorMarksNearlyFull
        expr: lessor_marks > 0.8 * 1000000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value }} marks of the million allowed."
          description: At the limit, new marks are refused. `lessor ls --all --marks` lists them; shorten their `keep`.

      - alert: LessorDescriptorsShort
        expr: process_open_fds{job="lessor"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          description: When they run short, the node refuses connections. Raise its limit (ulimit -n), or end idle clients.

      # These two rules cover every condition, including those of later releases. The condition state_nearly_full
      # covers the limits on the number of records, and overloaded and expiry_lagging cover a cluster that is too slow.
      - alert: LessorOutOfCapacity
        expr: lessor_condition{name=~"state_full|disk_full|disk_too_slow|descriptors_exhausted"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.name }}."
          description: Requests are failing. `lessor doctor` names the cause and the remedy.

      # Every node reports the loss of a peer, so that is left out while an alert above covers it. LessorNodeMissing does
      # not fire again for a second missing node, so in that case the loss of fault tolerance is still reported here.
      # Peers also come and go in a rolling restart, so that counts only once it has lasted for ten minutes.
      - alert: LessorConditionPersists
        expr: >- # averaged, because a condition such as overload comes and goes
          avg_over_time(lessor_condition{name!~"state_full|disk_full|disk_too_slow|descriptors_exhausted"}[5m]) > 0.3
          unless (
            (
              lessor_condition{name=~"member_down|no_leader|no_majority"}
              or lessor_condition{name="no_fault_tolerance"} unless on (job, namespace, cluster)
                lessor_members - on (job, namespace, cluster) group_left count by (job, namespace, cluster) (up) > 1
            )
            and on (job, namespace, cluster)
              ALERTS{alertname=~"LessorHasNoLeader|LessorNodeDown|LessorNodeMissing|LessorNodeNotReady", alertstate="firing"}
          )
          unless (
            lessor_condition{name=~"member_down|no_fault_tolerance"} == 0
            unless max_over_time(lessor_condition[5m] offset 10m) == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.name }}."
          description: "`lessor doctor` names the cause and the remedy."

      - alert: LessorRejectsRequests
        expr: rate(lessor_requests_busy_total[5m]) > 0.05 * rate(lessor_requests_total[5m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects {{ $value | humanize }} requests per second as busy."
          description: The leader is overloaded, or a client exceeds its request quota. Slow the client down, or add CPU.

      - alert: LessorRefusesRequests
        expr: rate(lessor_requests_refused_total{reason=~"not_allowed|namespace_limit"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing requests: {{ $labels.reason }}."
          description: A key lacks a right, which the node's log names, or a namespace has reached its limit on claims.

      - alert: LessorLeasesLost
        expr: >- # every node counts them
          max without (instance, pod) (sum without (reason) (increase(lessor_losses_total[5m]))) > 10
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} leases were lost in five minutes."
          description: >-
            Their holders crashed or could not renew in time, or the leases were broken. Raise the threshold if your
            applications let leases expire on purpose.

  # These rules need the metrics of `lessor web`. Without it, they never fire.
  - name: lessor-work
    rules:
      # The average rides out failed scrapes, and the good moments of a crash loop. An exporter that is cut off repeats its
      # last reading, so that is ignored after ten minutes. By then, LessorWorkUnknown is firing.
      - alert: LessorWorkNotRunning
        expr: >-
          min without (instance, pod) (
            avg_over_time(lessor_work_healthy[5m]) <= 0.5
            unless ignoring (kind, lessor_namespace, name) lessor_work_reading_age_seconds > 600
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            The {{ $labels.kind }} {{ $labels.name }} in the namespace {{ $labels.lessor_namespace }}
            {{ if eq $labels.kind "job" }}is overdue{{ else }}is stuck, failing or short of replicas{{ end }}.
          # The replacement keeps a name from ending its quotes in a shell.
          description: >-
            {{ if eq $labels.kind "spread" }}If its state is "moving", the hand-over is stuck. {{ end -}}
            This command gives the cause, and says how to cure it or to retire the {{ $labels.kind }}:
            lessor show --namespace='{{ reReplaceAll `['\\]` `'\$0'` $labels.lessor_namespace }}'
            --path '/{{ reReplaceAll `['\\]` `'\$0'` $labels.name }}'

      # One bad shard fires the alert above, and may get it silenced. This one says when half of the shards or more are
      # affected. That includes a spread without replicas, whose counts are all 0.
      - alert: LessorSpreadDown
        expr: >-
          min without (instance, pod) (
            avg_over_time(lessor_work_healthy{kind="spread"}[5m]) <= 0.5
            and ignoring (kind)
              last_over_time(lessor_spread_shards_owned[5m]) - last_over_time(lessor_spread_shards_failing[5m])
              <= last_over_time(lessor_spread_shards[5m]) / 2
            unless ignoring (kind, lessor_namespace, name) lessor_work_reading_age_seconds > 600
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            At least half of the spread {{ $labels.name }} in the namespace {{ $labels.lessor_namespace }} is not working.
          description: >-
            This command gives the cause, and says how to cure it or to retire the spread:
            lessor show --namespace='{{ reReplaceAll `['\\]` `'\$0'` $labels.lessor_namespace }}'
            --path '/{{ reReplaceAll `['\\]` `'\$0'` $labels.name }}'

      - alert: LessorWorkUnknown
        expr: >-
          (last_over_time(lessor_work_reading_age_seconds[3m]) or lessor_work_reading_age_seconds) > 180
          or (last_over_time(lessor_work_reading_complete[3m]) or lessor_work_reading_complete) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no recent and complete reading of the jobs and spreads."
          description: Some of them may have stopped without an alert. The log of `lessor web` gives the reason.

      # An exporter is expected if its job is named lessor-work or lessor-work-..., or has had one in the last day.
      - alert: LessorWorkExporterDown
        expr: >-
          group without (instance, pod) (up{job=~"lessor-work(-.*)?"} or last_over_time(lessor_work_reading_complete[1d]))
          unless on (job, namespace, cluster) lessor_work_reading_complete
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus gets no metrics from `lessor web` for its job {{ $labels.job }}."
          description: >-
            Jobs and spreads may have stopped without an alert. Start `lessor web`, or look at Prometheus's page of
            targets. Status 401 means a wrong access token, 403 that --origin lacks the target's name, and 404 that
            metrics_path lacks the --path-prefix.
