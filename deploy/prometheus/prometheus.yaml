# An example configuration that scrapes three Tidings agents and all instances of one service, and loads the
# alerting rules. Targets may also be host names; the agents need no extra setting for that.
#
# The agents have the setting `metrics = "0.0.0.0:8437"`.
scrape_configs:
  - job_name: tidings
    scrape_interval: 15s
    static_configs:
      - targets: ["10.0.0.1:8437", "10.0.0.2:8437", "10.0.0.3:8437"]
  # Discovers the instances of the service "web" through the agent on the Prometheus machine. Failing
  # instances remain targets, so that an instance that is down has `up` = 0 instead of disappearing.
  - job_name: web
    http_sd_configs:
      - url: http://127.0.0.1:8435/v1/sd/prometheus?service=web
        # The file tidings-token, beside this one, holds a token from that agent's `api_read_token_file`. Remove
        # the setting if the agent has none. As a setting of the job, it would go to the instances instead.
        # Prometheus 2.42 needs the explicit type in this place.
        authorization: {type: Bearer, credentials_file: tidings-token}
    relabel_configs:
      # Drops instances in maintenance, because they are expected to be down. To scrape only live instances,
      # add a rule that keeps the targets whose __meta_tidings_live is "true".
      - source_labels: [__meta_tidings_health]
        regex: maintenance
        action: drop
      - source_labels: [__meta_tidings_node]
        target_label: node
rule_files:
  - alerts.yaml
