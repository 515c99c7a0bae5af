# PostgreSQL in a Swarm. If its host fails, it starts on another one with all committed rows.
#
#   POSTGRES_PASSWORD=secret docker stack deploy --compose-file stack.yaml orders

version: "3.8"

services:
  db:
    image: postgres:15
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?choose a password}
    volumes:
      # From postgres:18 on, the path is /var/lib/postgresql.
      - db:/var/lib/postgresql/data
    deploy:
      # One host at a time can mount the volume.
      replicas: 1
      update_config:
        order: stop-first

volumes:
  db:
    driver: ashlar
    driver_opts:
      size: 1GiB
