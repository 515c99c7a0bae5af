# PostgreSQL on an Ashlar volume, with a snapshot every hour.
#
#   scli policy add --name hourly --every 1h --keep 24
#   POSTGRES_PASSWORD=secret docker compose up --detach

name: shop

services:
  db:
    image: postgres:15
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?choose a password}
    volumes:
      # From postgres:18 on, the path is /var/lib/postgresql.
      - db:/var/lib/postgresql/data

volumes:
  db:
    driver: ashlar
    driver_opts:
      size: 1GiB
      policy: hourly
