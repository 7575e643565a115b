# A whole cluster in containers: 3 sentinels, 3 nodes, 2 proxies. Clients see the proxies' ports only.
#
#   deploy/up                 builds the image with this machine's toolchain, starts, prints the URI
#   docker compose up -d      the same by hand; builds with deploy/Dockerfile if there is no image
#   docker compose run --rm cli status
#
# Works with `docker compose` and with `docker-compose` 1.29. Variables (environment or .env):
# - Read when the cluster is bootstrapped, and to stay as they were: HOLDFAST_HOST (what clients call this machine),
#   HOLDFAST_PORT_1, HOLDFAST_PORT_2, HOLDFAST_SHARDS, HOLDFAST_PERSISTENCE, HOLDFAST_PASSWORD (default: generated),
#   HOLDFAST_INIT_FLAGS (more flags of `holdfast init`, with --backup-store=URL or --no-backups among them;
#   default: --backup-store=file:///backups).
#   HOLDFAST_PERSISTENCE is aof-always by default. When all containers lose power, aof-everysec loses the last second of
#   acknowledged writes, rdb everything since the last checkpoint, none all data.
# - Read at each start: HOLDFAST_IMAGE, HOLDFAST_NODE_MEMORY, HOLDFAST_PROXY_MEMORY,
#   HOLDFAST_DASHBOARD_PORT_1 to _3 (on loopback),
#   HOLDFAST_BIND (the proxies' address and a colon; default: `127.0.0.1:`; set but empty: all addresses),
#   HOLDFAST_USER (UID:GID of the processes, who gets the volumes and the backups; default: 65532:65532),
#   HOLDFAST_BACKUPS (absolute path of the backups; default: ~/.local/share/holdfast/compose/backups),
#   HOLDFAST_BACKUP_KEYS (directory for a copy of their keys; default: ~/.local/share/holdfast/compose/keys).
# `docker compose down -v` deletes the cluster with its data, and leaves the backups and their keys. The next cluster
# takes those keys: `docker compose run --rm cli restore --of ID` loads the backups of the cluster with that id.

x-backups: &backups "${HOLDFAST_BACKUPS:-~/.local/share/holdfast/compose/backups}:/backups"

x-process: &process
  image: ${HOLDFAST_IMAGE:-holdfast:local}
  user: &user ${HOLDFAST_USER:-65532:65532}
  restart: unless-stopped
  # A container's first process gets no signal that it does not handle yet: a stop during its start would be lost.
  init: true
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [cluster]
  depends_on:
    init:
      condition: service_completed_successfully
  stop_grace_period: 20s
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: "3" }
  healthcheck:
    test: ["CMD", "/holdfast", "health", "127.0.0.1:9100"]
    interval: 5s
    timeout: 4s
    retries: 3
    start_period: 10s

x-sentinel: &sentinel
  <<: *process
  mem_limit: 256m
  cpus: 0.5

x-node: &node
  <<: *process
  mem_limit: ${HOLDFAST_NODE_MEMORY:-2g}

x-proxy: &proxy
  <<: *process
  mem_limit: ${HOLDFAST_PROXY_MEMORY:-2g}

services:
  init:
    image: ${HOLDFAST_IMAGE:-holdfast:local}
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    network_mode: none
    cap_drop: [ALL]
    # The only container that runs as root, for a moment and without a network: Docker creates volumes for root, and
    # this gives them to the processes' user.
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    command: >-
      init
      --dir=/config
      --sentinel=sentinel-1
      --sentinel=sentinel-2
      --sentinel=sentinel-3
      --dashboard-url=https://localhost:${HOLDFAST_DASHBOARD_PORT_1:-8443}
      --dashboard-url=https://localhost:${HOLDFAST_DASHBOARD_PORT_2:-8444}
      --dashboard-url=https://localhost:${HOLDFAST_DASHBOARD_PORT_3:-8445}
      --node=node-1
      --node=node-2
      --node=node-3
      --proxy=${HOLDFAST_HOST:-127.0.0.1}:${HOLDFAST_PORT_1:-6379}
      --proxy=${HOLDFAST_HOST:-127.0.0.1}:${HOLDFAST_PORT_2:-6380}
      --shards=${HOLDFAST_SHARDS:-1}
      ${HOLDFAST_INIT_FLAGS---backup-store=file:///backups}
    environment:
      HOLDFAST_PASSWORD: ${HOLDFAST_PASSWORD:-}
      HOLDFAST_PERSISTENCE: ${HOLDFAST_PERSISTENCE:-}
      HOLDFAST_HAND_OUT: /processes
      HOLDFAST_KEY_COPY: /keys/backup.key
      HOLDFAST_OWNER: *user
      HOLDFAST_VOLUMES: /volumes
    # `config` has all keys and is the operator's. A process sees only what is handed out to it.
    volumes:
      - config:/config
      - config-sentinel-1:/processes/sentinel-1
      - config-sentinel-2:/processes/sentinel-2
      - config-sentinel-3:/processes/sentinel-3
      - config-node-1:/processes/node-1
      - config-node-2:/processes/node-2
      - config-node-3:/processes/node-3
      - config-proxy-1:/processes/proxy-1
      - config-proxy-2:/processes/proxy-2
      - sentinel-1:/volumes/sentinel-1
      - sentinel-2:/volumes/sentinel-2
      - sentinel-3:/volumes/sentinel-3
      - node-1:/volumes/node-1
      - node-2:/volumes/node-2
      - node-3:/volumes/node-3
      - work:/volumes/work
      - ${HOLDFAST_BACKUPS:-~/.local/share/holdfast/compose/backups}:/volumes/backups
      - backups:/volumes/former-backups
      - ${HOLDFAST_BACKUP_KEYS:-~/.local/share/holdfast/compose/keys}:/keys

  sentinel-1:
    <<: *sentinel
    hostname: sentinel-1
    command: [sentinel, --config=/config/sentinel-1.toml]
    volumes: ["config-sentinel-1:/config:ro", "sentinel-1:/data"]
    ports: ["127.0.0.1:${HOLDFAST_DASHBOARD_PORT_1:-8443}:8443"]
  sentinel-2:
    <<: *sentinel
    hostname: sentinel-2
    command: [sentinel, --config=/config/sentinel-2.toml]
    volumes: ["config-sentinel-2:/config:ro", "sentinel-2:/data"]
    ports: ["127.0.0.1:${HOLDFAST_DASHBOARD_PORT_2:-8444}:8443"]
  sentinel-3:
    <<: *sentinel
    hostname: sentinel-3
    command: [sentinel, --config=/config/sentinel-3.toml]
    volumes: ["config-sentinel-3:/config:ro", "sentinel-3:/data"]
    ports: ["127.0.0.1:${HOLDFAST_DASHBOARD_PORT_3:-8445}:8443"]

  node-1:
    <<: *node
    hostname: node-1
    command: [node, --config=/config/node-1.toml]
    volumes: ["config-node-1:/config:ro", "node-1:/data", *backups]
  node-2:
    <<: *node
    hostname: node-2
    command: [node, --config=/config/node-2.toml]
    volumes: ["config-node-2:/config:ro", "node-2:/data", *backups]
  node-3:
    <<: *node
    hostname: node-3
    command: [node, --config=/config/node-3.toml]
    volumes: ["config-node-3:/config:ro", "node-3:/data", *backups]

  proxy-1:
    <<: *proxy
    hostname: proxy-1
    command: [proxy, --config=/config/proxy-1.toml]
    volumes: ["config-proxy-1:/config:ro"]
    ports: ["${HOLDFAST_BIND-127.0.0.1:}${HOLDFAST_PORT_1:-6379}:6379"]
  proxy-2:
    <<: *proxy
    hostname: proxy-2
    command: [proxy, --config=/config/proxy-2.toml]
    volumes: ["config-proxy-2:/config:ro"]
    ports: ["${HOLDFAST_BIND-127.0.0.1:}${HOLDFAST_PORT_2:-6380}:6379"]

  # The operator's commands: docker compose run --rm cli status|events|failover 1|connection …
  cli:
    image: ${HOLDFAST_IMAGE:-holdfast:local}
    profiles: [cli]
    user: *user
    # Restores and downloads write there.
    working_dir: /work
    # A container's first process gets no signal that it does not handle: Ctrl-C would not stop a restore.
    init: true
    networks: [cluster]
    environment:
      HOLDFAST_CLUSTER: /config
      HOLDFAST_VIA: proxy-1:6379,proxy-2:6379
    # `restore` adds the CA of a lost cluster to the certificate in `config`.
    volumes: ["config:/config", "work:/work:nocopy", *backups]

networks:
  cluster:

volumes:
  config:
  config-sentinel-1:
  config-sentinel-2:
  config-sentinel-3:
  config-node-1:
  config-node-2:
  config-node-3:
  config-proxy-1:
  config-proxy-2:
  sentinel-1:
  sentinel-2:
  sentinel-3:
  node-1:
  node-2:
  node-3:
  work:
  # For throwaway clusters: HOLDFAST_BACKUPS=backups, HOLDFAST_BACKUP_KEYS=backup-keys. Otherwise `init` moves what
  # `backups` holds to the host.
  backups:
  backup-keys:
