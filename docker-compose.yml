# One container, in which the sidecar starts the agent and restarts it (profile "single"):
#
#     docker compose up -d single && docker compose exec single dhp-sidecar send "a story"
#
# The walk of BRIDGE_DEMO.md: two agents with a sidecar beside each, and a gateway that clients call. Each of the three
# stands for a host: it has a volume of its own and is a peer of the other two.
#
#     docker compose up -d && docker compose run --rm client
#
# The same on one host, where all sidecars share a volume (profile "shared"):
#
#     docker compose up -d shared-gateway && docker compose run --rm shared-client
#
# The same with the journals in a database, and no state in the sidecars (profile "postgres"):
#
#     docker compose up -d postgres-gateway && docker compose run --rm postgres-client
#
# BASE: image to build on. CENSUS_PACE: seconds of rest a page, so that there is time to kill something.
# SINGLE_PORT, GATEWAY_PORT, SHARED_PORT, POSTGRES_GATEWAY_PORT: on this host's loopback.
# SIDECAR_IMAGE, EXAMPLES_IMAGE: built elsewhere, or to be called otherwise.
# POSTGRES_IMAGE: a Debian variant of the official image, version 13 to 17.
name: dhp-walk

x-hardened: &hardened
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp]
  restart: unless-stopped

x-sidecar: &sidecar
  <<: *hardened
  image: "${SIDECAR_IMAGE:-dhp-sidecar}"
  build:
    context: .
    target: sidecar
    args: {BASE: "${BASE:-python:3.13-slim}"}
  # Engines reload their name server when a container comes or goes; a query lost then costs one second, not five.
  dns_opt: &quick ["timeout:1", "attempts:5"]
  # Longer than drain_s (25 s).
  stop_grace_period: 35s
  healthcheck:
    test: ["CMD", "python", "-m", "sidecar.ops.probe", "http://127.0.0.1:8472/readyz"]
    interval: 2s
    timeout: 3s
    retries: 15

x-example: &example
  <<: *hardened
  image: "${EXAMPLES_IMAGE:-dhp-sidecar-examples}"
  build:
    context: .
    target: examples
    args: {BASE: "${BASE:-python:3.13-slim}"}

x-agent: &agent
  <<: *example
  dns_opt: *quick
  command: ["python", "-m", "examples.census", "--host", "0.0.0.0", "--port", "9000", "--pace", "${CENSUS_PACE:-0.5}"]
  healthcheck:
    test: ["CMD", "python", "-m", "sidecar.ops.probe", "http://127.0.0.1:9000/.well-known/agent-card.json"]
    interval: 2s
    timeout: 3s
    retries: 15

# Every port uses TLS, and callers need a key. The service "secret" makes these files.
x-on-one-host: &on-one-host
  DHP_SIDECAR_GROUP: census
  DHP_SIDECAR_AUTH__MODE: token
  DHP_SIDECAR_AUTH__TOKEN_FILE: /run/cluster/callers
  DHP_SIDECAR_TLS__CERT_FILE: /run/cluster/gateway.pem
  DHP_SIDECAR_TLS__KEY_FILE: /run/cluster/gateway.key
  DHP_SIDECAR_TLS__CA_FILE: /run/cluster/ca.pem
  DHP_SIDECAR_SECRET_KEY_FILE: /run/cluster/data.key
  DHP_SIDECAR_OPERATOR_TOKEN_FILE: /run/cluster/operator.token

# All sidecars of the cluster are told the same peers and the same secret.
x-among-peers: &among-peers
  <<: *on-one-host
  DHP_SIDECAR_PEERS: https://gateway:8473,https://sidecar-b:8473,https://sidecar-c:8473
  DHP_SIDECAR_CLUSTER_SECRET_FILE: /run/cluster/secret

x-on-postgres: &on-postgres
  <<: *on-one-host
  DHP_SIDECAR_STORE: postgresql://postgres@postgres/postgres?sslmode=verify-full&sslrootcert=/run/cluster/ca.pem
  PGPASSFILE: /run/cluster/pgpass

x-client: &client
  <<: *example
  restart: "no"
  environment: {SSL_CERT_FILE: /run/cluster/ca.pem}
  volumes: ["cluster:/run/cluster:ro"]

services:
  single:
    <<: *sidecar
    profiles: [single]
    command: ["run", "--", "python", "-m", "sidecar.tools.demo.slow_writer", "--pace", "0.1",
              "--pid-file", "/tmp/agent.pid"]
    environment:
      DHP_SIDECAR_PUBLIC_URL: "http://127.0.0.1:${SINGLE_PORT:-8470}"
      # Only this host and this file's containers reach the port. The services below authenticate callers.
      DHP_SIDECAR_INSECURE: "true"
    volumes: ["journal-single:/var/lib/dhp-sidecar"]
    ports: ["127.0.0.1:${SINGLE_PORT:-8470}:8470"]

  # Makes the secrets, the client's key and one certificate for all sidecars. A later start renews the certificate if
  # it is over a day old, and writes nothing else: Podman repeats this service while the sidecars read its files.
  # A real host has its own certificate and gets only the files that it needs.
  secret:
    <<: *sidecar
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["cluster:/var/lib/dhp-sidecar"]
    entrypoint:
      - sh
      - -ec
      - |
        umask 077
        test -s secret || head -c 32 /dev/urandom | base64 > secret
        test -s data.key || head -c 32 /dev/urandom | base64 > data.key
        test -s operator.token || head -c 32 /dev/urandom | base64 > operator.token
        test -s client.token || dhp-sidecar token client --auth-token-file callers > client.token
        test -s postgres.password || head -c 32 /dev/urandom | base64 > postgres.password
        test -s pgpass || sed 's/^/postgres:5432:postgres:postgres:/' postgres.password > pgpass
        find . -name gateway.pem -mtime -1 | grep -q . || dhp-sidecar certs --dir . \
          gateway,sidecar-b,sidecar-c,shared-gateway,shared-b,shared-c,postgres,postgres-gateway,postgres-b,postgres-c
    working_dir: /var/lib/dhp-sidecar

  gateway:
    <<: *sidecar
    command: ["run", "--gateway"]
    environment:
      <<: *among-peers
      # A name for each: names are kept by port, and in containers all have the same.
      DHP_SIDECAR_NAME: gateway
      # The address in the card: where this host's clients find the published port.
      DHP_SIDECAR_PUBLIC_URL: "https://127.0.0.1:${GATEWAY_PORT:-8470}"
      DHP_SIDECAR_PORT: "${GATEWAY_PORT:-8470}"
    volumes: ["journal-gateway:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    ports: ["127.0.0.1:${GATEWAY_PORT:-8470}:${GATEWAY_PORT:-8470}"]
    # Not until they are healthy: before all three have met once, none of them is.
    depends_on: &made
      secret: {condition: service_completed_successfully}

  sidecar-b:
    <<: *sidecar
    environment:
      <<: *among-peers
      DHP_SIDECAR_NAME: sidecar-b
      DHP_SIDECAR_AGENT: http://agent-b:9000
      DHP_SIDECAR_PUBLIC_URL: https://sidecar-b:8470
    volumes: ["journal-b:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    depends_on:
      <<: *made
      agent-b: {condition: service_healthy}

  sidecar-c:
    <<: *sidecar
    environment:
      <<: *among-peers
      DHP_SIDECAR_NAME: sidecar-c
      DHP_SIDECAR_AGENT: http://agent-c:9000
      DHP_SIDECAR_PUBLIC_URL: https://sidecar-c:8470
    volumes: ["journal-c:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    depends_on:
      <<: *made
      agent-c: {condition: service_healthy}

  shared-gateway:
    <<: *sidecar
    profiles: [shared]
    command: ["run", "--gateway"]
    environment:
      <<: *on-one-host
      DHP_SIDECAR_NAME: gateway
      DHP_SIDECAR_PUBLIC_URL: "https://127.0.0.1:${SHARED_PORT:-8480}"
      DHP_SIDECAR_PORT: "${SHARED_PORT:-8480}"
    # One store for all: journals, sessions and the kernel locks by which one sidecar learns of another's death.
    volumes: &one ["journal:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    ports: ["127.0.0.1:${SHARED_PORT:-8480}:${SHARED_PORT:-8480}"]
    depends_on:
      shared-b: {condition: service_healthy}
      shared-c: {condition: service_healthy}

  shared-b:
    <<: *sidecar
    profiles: [shared]
    environment:
      <<: *on-one-host
      DHP_SIDECAR_NAME: sidecar-b
      DHP_SIDECAR_AGENT: http://agent-b:9000
      DHP_SIDECAR_PUBLIC_URL: https://shared-b:8470
    volumes: *one
    depends_on:
      <<: *made
      agent-b: {condition: service_healthy}

  shared-c:
    <<: *sidecar
    profiles: [shared]
    environment:
      <<: *on-one-host
      DHP_SIDECAR_NAME: sidecar-c
      DHP_SIDECAR_AGENT: http://agent-c:9000
      DHP_SIDECAR_PUBLIC_URL: https://shared-c:8470
    volumes: *one
    depends_on:
      <<: *made
      agent-c: {condition: service_healthy}

  postgres:
    <<: *hardened
    profiles: [postgres]
    image: "${POSTGRES_IMAGE:-docker.io/library/postgres:17}"
    # The owner of the secrets. It must also own PGDATA, which is therefore below the volume's root.
    user: "10001:10001"
    command: ["postgres", "-c", "ssl=on", "-c", "ssl_cert_file=/run/cluster/gateway.pem",
              "-c", "ssl_key_file=/run/cluster/gateway.key"]
    environment:
      PGDATA: /var/lib/postgresql/data/dhp
      POSTGRES_PASSWORD_FILE: /run/cluster/postgres.password
    volumes: ["database:/var/lib/postgresql/data", "cluster:/run/cluster:ro"]
    tmpfs: [/tmp, "/run/postgresql:mode=1777"]
    healthcheck:
      # Over TCP: while the image creates the database, a temporary server answers on the Unix socket.
      test: ["CMD", "pg_isready", "-h", "127.0.0.1", "-U", "postgres"]
      interval: 2s
      timeout: 3s
      retries: 30
    depends_on: *made

  postgres-gateway:
    <<: *sidecar
    profiles: [postgres]
    command: ["run", "--gateway"]
    environment:
      <<: *on-postgres
      DHP_SIDECAR_NAME: gateway
      DHP_SIDECAR_PUBLIC_URL: "https://127.0.0.1:${POSTGRES_GATEWAY_PORT:-8490}"
      DHP_SIDECAR_PORT: "${POSTGRES_GATEWAY_PORT:-8490}"
    volumes: ["cluster:/run/cluster:ro"]
    ports: ["127.0.0.1:${POSTGRES_GATEWAY_PORT:-8490}:${POSTGRES_GATEWAY_PORT:-8490}"]
    depends_on:
      postgres-b: {condition: service_healthy}
      postgres-c: {condition: service_healthy}

  postgres-b:
    <<: *sidecar
    profiles: [postgres]
    environment:
      <<: *on-postgres
      DHP_SIDECAR_NAME: sidecar-b
      DHP_SIDECAR_AGENT: http://agent-b:9000
      DHP_SIDECAR_PUBLIC_URL: https://postgres-b:8470
    volumes: ["cluster:/run/cluster:ro"]
    depends_on:
      postgres: {condition: service_healthy}
      agent-b: {condition: service_healthy}

  postgres-c:
    <<: *sidecar
    profiles: [postgres]
    environment:
      <<: *on-postgres
      DHP_SIDECAR_NAME: sidecar-c
      DHP_SIDECAR_AGENT: http://agent-c:9000
      DHP_SIDECAR_PUBLIC_URL: https://postgres-c:8470
    volumes: ["cluster:/run/cluster:ro"]
    depends_on:
      postgres: {condition: service_healthy}
      agent-c: {condition: service_healthy}

  agent-b:
    <<: *agent

  agent-c:
    <<: *agent

  pages:
    <<: *example
    command: ["python", "-m", "examples.pages", "--host", "0.0.0.0", "--port", "9180"]
    # An interpreter as process 1 hears SIGINT; SIGTERM has no default action there.
    stop_signal: SIGINT
    healthcheck:
      test: ["CMD", "python", "-m", "sidecar.ops.probe", "http://127.0.0.1:9180/urls"]
      interval: 2s
      timeout: 3s
      retries: 15

  # Started by hand: docker compose run --rm client. It stands in the gateway's network, so that it calls the
  # published address as a client of this host does.
  client:
    <<: *client
    profiles: [client]
    network_mode: service:gateway
    command: ["python", "-m", "examples.demo.walk", "https://127.0.0.1:${GATEWAY_PORT:-8470}", "http://pages:9180",
              "--key-file", "/run/cluster/client.token"]
    depends_on:
      gateway: {condition: service_healthy}
      pages: {condition: service_healthy}

  shared-client:
    <<: *client
    profiles: [shared]
    network_mode: service:shared-gateway
    command: ["python", "-m", "examples.demo.walk", "https://127.0.0.1:${SHARED_PORT:-8480}", "http://pages:9180",
              "--key-file", "/run/cluster/client.token"]
    depends_on:
      shared-gateway: {condition: service_healthy}
      pages: {condition: service_healthy}

  postgres-client:
    <<: *client
    profiles: [postgres]
    network_mode: service:postgres-gateway
    command: ["python", "-m", "examples.demo.walk", "https://127.0.0.1:${POSTGRES_GATEWAY_PORT:-8490}",
              "http://pages:9180", "--key-file", "/run/cluster/client.token"]
    depends_on:
      postgres-gateway: {condition: service_healthy}
      pages: {condition: service_healthy}

volumes:
  cluster: {}
  database: {}
  journal-gateway: {}
  journal-b: {}
  journal-c: {}
  journal-single: {}
  journal: {}
