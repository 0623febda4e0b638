# Prometheus and Grafana beside the compose cluster:
#
#   ln -s deploy/observability/compose.yml docker-compose.override.yml && docker compose up -d
#
# http://localhost:3000 shows the dashboard, http://localhost:9090/alerts the alerts. Both are
# reached from this host alone, and ask nobody to log in. Prometheus scrapes without TLS, so this
# overlay does not combine with deploy/tls. To remove both services, and keep the members:
#
#   docker compose rm --stop --force prometheus grafana && rm docker-compose.override.yml

x-service: &service
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [clients]

# Paths begin at the folder of docker-compose.yml.
services:
  prometheus:
    <<: *service
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./deploy/observability/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus

  grafana:
    <<: *service
    image: grafana/grafana:12.1.0
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Editor
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/dashboards/raft-node.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    volumes:
      - ./deploy/observability/grafana:/etc/grafana/provisioning:ro
      - ./deploy/grafana:/var/lib/dashboards:ro
      - grafana:/var/lib/grafana

volumes:
  prometheus:
  grafana:
