# Prometheus alerting rules for a Tidings cluster. List this file under `rule_files`.
# The rules assume that the agents are scraped by a job named "tidings".
groups:
  - name: tidings
    rules:
      - alert: TidingsAgentDown
        expr: up{job="tidings"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape the Tidings agent {{ $labels.instance }}"
          description: "Check the agent's log, and restart the agent if it has stopped."

      - alert: TidingsNodeUnreachable
        expr: max by (job) (tidings_members{state="unreachable"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} node(s) are unreachable"
          description: "Run `tidings members` to list the unreachable nodes, and `tidings why NODE` to see the cause. If a node will never return, remove it with `tidings remove NODE`."

      - alert: TidingsClusterSplit
        expr: max by (job) (tidings_members{state="live"}) != min by (job) (tidings_members{state="live"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Agents disagree about the number of live nodes"
          description: "The network may be partitioned. Compare the output of `tidings members` on two agents that disagree, and check the network between their machines."

      - alert: TidingsNotJoined
        expr: tidings_joined == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has not joined its cluster"
          description: "Run `tidings status` on that machine to see which seeds are not replying."

      - alert: TidingsNotWell
        expr: tidings_reasons > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports {{ $value }} problem(s)"
          description: "Run `tidings status` on that machine to see each problem and how to fix it."

      - alert: TidingsDiskFailing
        expr: tidings_disk_ok == 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot save its state to its data directory"
          description: "The agent refuses writes until it can save again. Run `tidings status` on that machine to see the disk error."

      - alert: TidingsLagging
        expr: tidings_lag_seconds > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has been missing updates from other nodes for {{ $value | humanizeDuration }}"
          description: "Either keys are written faster than gossip can spread them, or the network is losing most UDP datagrams. Check the write rate and packet loss."

      - alert: TidingsFlapping
        expr: increase(tidings_convictions_total[15m]) > 10
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} declared a node unreachable {{ $value | humanize }} times in 15 minutes"
          description: "Either nodes are crashing repeatedly, or the network is unstable. The agent's log names the affected nodes."

      - alert: TidingsReadersFull
        expr: tidings_event_readers >= 0.9 * tidings_event_readers_max
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is close to its limit of event streams, topic subscriptions and blocking queries"
          description: "Move some clients to other agents, or raise this agent's open file limit."

      - alert: TidingsServiceFailing
        expr: tidings_service_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Service {{ $labels.service }} (ID {{ $labels.id }}) is failing on {{ $labels.instance }}"
          description: "Run `tidings services {{ $labels.service }} --checks` to see the output of the health check."
