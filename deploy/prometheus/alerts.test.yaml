# promtool test rules deploy/prometheus/alerts.test.yaml
rule_files:
  - alerts.yaml
evaluation_interval: 1m
tests:
  - name: healthy agents raise no alerts
    interval: 1m
    input_series:
      - {series: 'up{job="tidings", instance="a"}', values: "1x30"}
      - {series: 'tidings_members{job="tidings", instance="a", state="live"}', values: "3x30"}
      - {series: 'tidings_members{job="tidings", instance="b", state="live"}', values: "3x30"}
      - {series: 'tidings_members{job="tidings", instance="a", state="unreachable"}', values: "0x30"}
      - {series: 'tidings_joined{job="tidings", instance="a"}', values: "1x30"}
      - {series: 'tidings_reasons{job="tidings", instance="a"}', values: "0x30"}
      - {series: 'tidings_disk_ok{job="tidings", instance="a"}', values: "1x30"}
      - {series: 'tidings_lag_seconds{job="tidings", instance="a"}', values: "0 4 0 2x27"}
      - {series: 'tidings_convictions_total{job="tidings", instance="a", cause="silence"}', values: "7x30"}
      - {series: 'tidings_event_readers{job="tidings", instance="a"}', values: "5x30"}
      - {series: 'tidings_event_readers_max{job="tidings", instance="a"}', values: "500x30"}
      - {series: 'tidings_service_failing{job="tidings", instance="a", service="web", id="8080"}', values: "0x9 1x2 0x18"}
    alert_rule_test:
      - {eval_time: 30m, alertname: TidingsAgentDown}
      - {eval_time: 30m, alertname: TidingsNodeUnreachable}
      - {eval_time: 30m, alertname: TidingsClusterSplit}
      - {eval_time: 30m, alertname: TidingsNotJoined}
      - {eval_time: 30m, alertname: TidingsNotWell}
      - {eval_time: 30m, alertname: TidingsDiskFailing}
      - {eval_time: 30m, alertname: TidingsLagging}
      - {eval_time: 30m, alertname: TidingsFlapping}
      - {eval_time: 30m, alertname: TidingsReadersFull}
      - {eval_time: 12m, alertname: TidingsServiceFailing}

  - name: each problem raises its alert, but only once it has persisted
    interval: 1m
    input_series:
      - {series: 'up{job="tidings", instance="c"}', values: "1x4 0x30"}
      - {series: 'tidings_members{job="tidings", instance="a", state="live"}', values: "3x4 2x30"}
      - {series: 'tidings_members{job="tidings", instance="b", state="live"}', values: "3x34"}
      - {series: 'tidings_members{job="tidings", instance="a", state="unreachable"}', values: "0x4 1x30"}
      - {series: 'tidings_joined{job="tidings", instance="a"}', values: "0x30"}
      - {series: 'tidings_reasons{job="tidings", instance="a"}', values: "1x30"}
      - {series: 'tidings_disk_ok{job="tidings", instance="a"}', values: "0x30"}
      - {series: 'tidings_lag_seconds{job="tidings", instance="a"}', values: "0+60x30"}
      - {series: 'tidings_convictions_total{job="tidings", instance="a", cause="silence"}', values: "0+1x30"}
      - {series: 'tidings_event_readers{job="tidings", instance="a"}', values: "460x30"}
      - {series: 'tidings_event_readers_max{job="tidings", instance="a"}', values: "500x30"}
      - {series: 'tidings_service_failing{job="tidings", instance="a", service="web", id="8080"}', values: "1x30"}
    alert_rule_test:
      - {eval_time: 6m, alertname: TidingsAgentDown}
      - eval_time: 20m
        alertname: TidingsAgentDown
        exp_alerts:
          - exp_labels: {job: tidings, instance: c, severity: critical}
            exp_annotations:
              summary: "Prometheus cannot scrape the Tidings agent c"
              description: "Check the agent's log, and restart the agent if it has stopped."
      - eval_time: 20m
        alertname: TidingsNodeUnreachable
        exp_alerts:
          - exp_labels: {job: tidings, severity: warning}
            exp_annotations:
              summary: "1 node(s) are unreachable"
              description: "Run `tidings members` to list the unreachable nodes, and `tidings why NODE` to see the cause. If a node will never return, remove it with `tidings remove NODE`."
      - eval_time: 20m
        alertname: TidingsClusterSplit
        exp_alerts:
          - exp_labels: {job: tidings, severity: critical}
            exp_annotations:
              summary: "Agents disagree about the number of live nodes"
              description: "The network may be partitioned. Compare the output of `tidings members` on two agents that disagree, and check the network between their machines."
      - eval_time: 20m
        alertname: TidingsNotJoined
        exp_alerts:
          - exp_labels: {job: tidings, instance: a, severity: critical}
            exp_annotations:
              summary: "a has not joined its cluster"
              description: "Run `tidings status` on that machine to see which seeds are not replying."
      - eval_time: 20m
        alertname: TidingsNotWell
        exp_alerts:
          - exp_labels: {job: tidings, instance: a, severity: warning}
            exp_annotations:
              summary: "a reports 1 problem(s)"
              description: "Run `tidings status` on that machine to see each problem and how to fix it."
      - eval_time: 1m
        alertname: TidingsDiskFailing
        exp_alerts:
          - exp_labels: {job: tidings, instance: a, severity: critical}
            exp_annotations:
              summary: "a cannot save its state to its data directory"
              description: "The agent refuses writes until it can save again. Run `tidings status` on that machine to see the disk error."
      - eval_time: 20m
        alertname: TidingsLagging
        exp_alerts:
          - exp_labels: {job: tidings, instance: a, severity: warning}
            exp_annotations:
              summary: "a has been missing updates from other nodes for 20m 0s"
              description: "Either keys are written faster than gossip can spread them, or the network is losing most UDP datagrams. Check the write rate and packet loss."
      - eval_time: 20m
        alertname: TidingsFlapping
        exp_alerts:
          - exp_labels: {job: tidings, instance: a, cause: silence, severity: warning}
            exp_annotations:
              summary: "a declared a node unreachable 15 times in 15 minutes"
              description: "Either nodes are crashing repeatedly, or the network is unstable. The agent's log names the affected nodes."
      - eval_time: 20m
        alertname: TidingsReadersFull
        exp_alerts:
          - exp_labels: {job: tidings, instance: a, severity: warning}
            exp_annotations:
              summary: "a is close to its limit of event streams, topic subscriptions and blocking queries"
              description: "Move some clients to other agents, or raise this agent's open file limit."
      - eval_time: 20m
        alertname: TidingsServiceFailing
        exp_alerts:
          - exp_labels: {job: tidings, instance: a, service: web, id: "8080", severity: warning}
            exp_annotations:
              summary: "Service web (ID 8080) is failing on a"
              description: "Run `tidings services web --checks` to see the output of the health check."
