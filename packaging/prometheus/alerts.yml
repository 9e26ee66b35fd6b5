# Alert rules for openmosixmetrics(1). Name this file under rule_files in prometheus.yml, and the scrape job "openmosix".
# Every node reports the whole cluster. The rules merge the targets of one job, so give each cluster a job of its own
# whose name begins with "openmosix".
groups:
  - name: openmosix
    rules:
      - alert: OpenMosixMetricsMissing
        expr: up{job=~"openmosix.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} serves no metrics"
          description: See systemctl status openmosix-metrics there.

      - alert: OpenMosixDaemonDown
        expr: openmosix_daemon_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "omdiscd does not answer on {{ $labels.instance }}"
          description: Jobs that are away keep running, but none moves. See journalctl -u omdiscd there.

      - alert: OpenMosixNodeDown
        expr: min by (job, node, address) (openmosix_node_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} ({{ $labels.address }}) is down"
          description: "mosctl doctor {{ $labels.node }} says why."

      - alert: OpenMosixJobsWaiting
        expr: max by (job, node) (openmosix_node_waiting_jobs) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Jobs of node {{ $labels.node }} are frozen because their host cannot be reached: {{ $value }}"
          description: They go on when the host answers again. mps on their home lists them.

      - alert: OpenMosixWaitingJobAboutToBeKilled
        expr: min by (job, node) (openmosix_node_waiting_kept_seconds) < 3600
        labels: {severity: critical}
        annotations:
          summary: "A waiting job of node {{ $labels.node }} is killed in {{ $value | humanizeDuration }}"
          description: Restore the network to its host before grace_s is over.

      - alert: OpenMosixJobsLost
        expr: max by (job, home) (increase(openmosix_jobs_lost_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Jobs of node {{ $labels.home }} were lost with their host"
          description: mosctl report says whose jobs to start again.

      - alert: OpenMosixJobsRecovered
        expr: max by (job, home) (increase(openmosix_jobs_recovered_total[1h])) > 0
        labels: {severity: info}
        annotations:
          summary: "Jobs of node {{ $labels.home }} have lost their host, and go on at home"
          description: mosctl report names the host.

      - alert: OpenMosixNodeUnableToTakeJobs
        expr: max by (job, node) (openmosix_node_unable) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is unable to take jobs"
          description: "mosctl status {{ $labels.node }} says why."

      # The causes that are left out are refusals, not faults.
      - alert: OpenMosixMovesFailing
        expr: >-
          sum by (job, node) (max without (instance) (increase(openmosix_move_failures_total{cause!~
          "unmovable|blocked|full|stopped|busy|cancelled|ended|no-such-process|at-home|no-such-node|node-down|incompatible|waiting"
          }[15m]))) >= 3
        labels: {severity: warning}
        annotations:
          summary: "Moves to node {{ $labels.node }} keep failing"
          description: "mosctl report has the causes. Run mosctl doctor {{ $labels.node }}."

      - alert: OpenMosixNodeLeftDrained
        expr: max by (job, node) (openmosix_node_drained) == 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Node {{ $labels.node }} has been drained for a day"
          description: "mosctl --node {{ $labels.node }} undrain lets it take guests again."
