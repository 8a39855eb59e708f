# PostgreSQL at db:5432 on the network `database`, and a nightly dump that is kept for two weeks.
services:
  db:
    image: postgres:17
    environment:
      POSTGRES_DB: app
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres-password
    networks: [database]
    volumes:
      - data:/var/lib/postgresql/data
      - {type: tmpfs, target: /dev/shm, tmpfs: {size: 268435456}}
    secrets: [postgres-password]
    # Over TCP, because the image initialises the database with a server on its Unix socket.
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]
      interval: 5s
      start_period: 5m
    stop_grace_period: 1m
    deploy:
      # Volumes are local to their node: give the label to exactly one.
      placement: {constraints: [node.labels.postgres == true]}

  backup:
    image: postgres:17
    entrypoint: [sh, -ec]
    command:
      - |
        umask 077
        export PGPASSWORD="$$(cat /run/secrets/postgres-password)"
        pg_dump --host=db --username=postgres --format=custom --file=/backups/partial app
        mv /backups/partial "/backups/app-$$(date -u +%Y%m%dT%H%M%SZ).dump"
        find /backups -name 'app-*.dump' -mtime +13 -delete
    networks: [database]
    volumes: [backups:/backups]
    secrets: [postgres-password]
    deploy:
      mode: replicated-job
      labels:
        shoal.schedule: ${BACKUP_SCHEDULE:-0 3 * * *}
        shoal.schedule-timezone: UTC
      restart_policy: {condition: on-failure, delay: 1m, max_attempts: 3}
      placement: {constraints: [node.labels.postgres == true]}

networks:
  database: {name: database, internal: true} # other stacks join it with `external: true`

volumes:
  data:
  backups:

secrets:
  postgres-password: {external: true}
