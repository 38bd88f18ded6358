# Scrape each proxy directly. Through the load balancer, scrapes would alternate between them.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yaml] # deploy/prometheus/rules.yaml

scrape_configs:
  - job_name: idemproxy
    static_configs:
      - targets: [idemproxy:9090, idemproxy-2:9090]
