# Traefik terminates TLS for site.DOMAIN and whoami.DOMAIN, and redirects HTTP to HTTPS.
services:
  traefik:
    image: traefik:v3.7
    command:
      - --providers.swarm.exposedbydefault=false
      - --providers.swarm.network=proxy
      - --providers.file.filename=/etc/traefik/tls.yml
      - --entrypoints.web.address=:80
      - --entrypoints.web.http.redirections.entrypoint.to=websecure
      - --entrypoints.websecure.address=:443
      - --entrypoints.websecure.asdefault=true
      - --entrypoints.websecure.http.tls=true
      - --global.checknewversion=false
      - --ping
    ports: ["80:80", "443:443"]
    networks: [proxy]
    volumes: [/var/run/docker.sock:/var/run/docker.sock:ro]
    configs: [{source: tls, target: /etc/traefik/tls.yml}]
    secrets: [tls-cert, {source: tls-key, mode: 0400}]
    healthcheck: {test: [CMD, traefik, healthcheck, --ping], interval: 10s}
    deploy:
      labels:
        shoal.api: read-only # Traefik can list and watch, but change nothing
      placement: {constraints: [node.role == manager]}
      update_config: {order: start-first, failure_action: rollback}

  site:
    image: nginx:1.28
    networks: [proxy]
    healthcheck: {test: [CMD, curl, -fsS, -o, /dev/null, "http://localhost/"], interval: 5s}
    deploy:
      replicas: 3
      labels:
        traefik.enable: "true"
        traefik.http.routers.site.rule: Host(`site.${DOMAIN:?set it to your domain}`)
        traefik.http.services.site.loadbalancer.server.port: "80"
      update_config: {order: start-first, failure_action: rollback}

  # The minimum: without a health check, a task is ready once it listens on the label's port.
  whoami:
    image: traefik/whoami:v1.11
    networks: [proxy]
    deploy:
      replicas: 2
      labels:
        traefik.enable: "true"
        traefik.http.routers.whoami.rule: Host(`whoami.${DOMAIN}`)
        traefik.http.services.whoami.loadbalancer.server.port: "80"

networks:
  proxy: {name: proxy} # other stacks join it with `external: true`

configs:
  tls: {file: tls.yml}

secrets:
  tls-cert: {external: true}
  tls-key: {external: true}
