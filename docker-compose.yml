# An unmodified LLM agent in its own image with a sidecar beside it, a standby of both, and a gateway that clients call.
# Each of the three stands for a host, with a volume of its own. BRIDGE_DEMO.md says what to kill meanwhile.
#
#     docker compose up -d && docker compose run --rm client
#
# An agent with checkpoints on one host, where all sidecars share a volume (profile "shared"):
#
#     docker compose up -d shared-gateway && docker compose run --rm shared-client
#
# The same with the journals in a database (profile "postgres"):
#
#     docker compose up -d postgres-gateway && docker compose run --rm postgres-client
#
# One container, in which the sidecar starts the agent and restarts it (profile "single"):
#
#     docker compose up -d single && docker compose exec single dhp-sidecar send "a story"
#
# BASE: image to build on. MODEL_PACE, CENSUS_PACE: seconds a word or a page, so that there is time to kill something.
# SINGLE_PORT, GATEWAY_PORT, SHARED_PORT, POSTGRES_GATEWAY_PORT: on this host's loopback.
# SIDECAR_IMAGE, AGENT_IMAGE, EXAMPLES_IMAGE: built elsewhere, or to be called otherwise.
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
  # Longer than drain_s (25 s).
  stop_grace_period: 35s
  # Engines reload their name server when a container comes or goes; a query lost then costs one second, not five.
  dns_opt: &quick ["timeout:1", "attempts:5"]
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

x-beside-agent: &beside-agent
  <<: *sidecar
  command: ["run", "--attach", "/dhp"]

x-gateway: &gateway
  <<: *sidecar
  command: ["run", "--gateway"]

x-accountant: &accountant
  <<: *hardened
  image: "${AGENT_IMAGE:-dhp-example-agent}"
  build:
    context: .
    target: agent
    args: {BASE: "${BASE:-python:3.13-slim}"}
  environment:
    LD_PRELOAD: /dhp/attach.so
    OPENAI_BASE_URL: http://provider:9190/v1
    BILLING_URL: http://provider:9190
  dns_opt: *quick
  stop_grace_period: 35s

x-census: &census
  <<: *example
  command: ["python", "-m", "examples.census", "--pace", "${CENSUS_PACE:-0.5}"]
  environment: {LD_PRELOAD: /dhp/attach.so}
  dns_opt: *quick
  stop_grace_period: 35s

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
  DHP_SIDECAR_GROUP: accountant
  DHP_SIDECAR_PEERS: https://gateway:8473,https://sidecar-b:8473,https://sidecar-c:8473
  DHP_SIDECAR_CLUSTER_SECRET_FILE: /run/cluster/secret

x-on-postgres: &on-postgres
  <<: *on-one-host
  DHP_SIDECAR_STORE: postgresql://postgres@postgres/postgres?sslmode=verify-full&sslrootcert=/run/cluster/ca.pem
  PGPASSFILE: /run/cluster/pgpass

x-made: &made
  secret: {condition: service_completed_successfully}

x-client: &client
  <<: *example
  restart: "no"
  environment: {SSL_CERT_FILE: /run/cluster/ca.pem}
  volumes: ["cluster:/run/cluster:ro"]

services:
  agent-b:
    <<: *accountant
    volumes: ["dhp-b:/dhp:ro"]
    depends_on: [sidecar-b]
  sidecar-b:
    <<: *beside-agent
    environment: {<<: *among-peers, DHP_SIDECAR_NAME: sidecar-b, DHP_SIDECAR_PUBLIC_URL: "https://sidecar-b:8470"}
    volumes: ["dhp-b:/dhp", "journal-b:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    depends_on: *made

  agent-c:
    <<: *accountant
    volumes: ["dhp-c:/dhp:ro"]
    depends_on: [sidecar-c]
  sidecar-c:
    <<: *beside-agent
    environment: {<<: *among-peers, DHP_SIDECAR_NAME: sidecar-c, DHP_SIDECAR_PUBLIC_URL: "https://sidecar-c:8470"}
    volumes: ["dhp-c:/dhp", "journal-c:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    depends_on: *made

  # Stands in for the model and the billing service, and counts their calls.
  provider:
    <<: *example
    command: ["python", "-m", "examples.provider", "--host", "0.0.0.0", "--pace", "${MODEL_PACE:-0.5}"]
    init: true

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
    <<: *gateway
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
    depends_on: *made

  shared-gateway:
    <<: *gateway
    profiles: [shared]
    environment:
      <<: *on-one-host
      DHP_SIDECAR_NAME: gateway
      DHP_SIDECAR_PUBLIC_URL: "https://127.0.0.1:${SHARED_PORT:-8480}"
      DHP_SIDECAR_PORT: "${SHARED_PORT:-8480}"
    # One store for all: journals, sessions and the kernel locks by which one sidecar learns of another's death.
    volumes: ["journal:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    ports: ["127.0.0.1:${SHARED_PORT:-8480}:${SHARED_PORT:-8480}"]
    depends_on: [shared-agent-b, shared-agent-c]

  shared-agent-b:
    <<: *census
    profiles: [shared]
    volumes: ["shared-dhp-b:/dhp:ro"]
    depends_on: [shared-b]
  shared-b:
    <<: *beside-agent
    profiles: [shared]
    environment: {<<: *on-one-host, DHP_SIDECAR_NAME: sidecar-b, DHP_SIDECAR_PUBLIC_URL: "https://shared-b:8470"}
    volumes: ["shared-dhp-b:/dhp", "journal:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    depends_on: *made

  shared-agent-c:
    <<: *census
    profiles: [shared]
    volumes: ["shared-dhp-c:/dhp:ro"]
    depends_on: [shared-c]
  shared-c:
    <<: *beside-agent
    profiles: [shared]
    environment: {<<: *on-one-host, DHP_SIDECAR_NAME: sidecar-c, DHP_SIDECAR_PUBLIC_URL: "https://shared-c:8470"}
    volumes: ["shared-dhp-c:/dhp", "journal:/var/lib/dhp-sidecar", "cluster:/run/cluster:ro"]
    depends_on: *made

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
    <<: *gateway
    profiles: [postgres]
    environment:
      <<: *on-postgres
      DHP_SIDECAR_NAME: gateway
      DHP_SIDECAR_PUBLIC_URL: "https://127.0.0.1:${POSTGRES_GATEWAY_PORT:-8490}"
      DHP_SIDECAR_PORT: "${POSTGRES_GATEWAY_PORT:-8490}"
    volumes: ["cluster:/run/cluster:ro"]
    ports: ["127.0.0.1:${POSTGRES_GATEWAY_PORT:-8490}:${POSTGRES_GATEWAY_PORT:-8490}"]
    depends_on: [postgres-agent-b, postgres-agent-c]

  postgres-agent-b:
    <<: *census
    profiles: [postgres]
    volumes: ["postgres-dhp-b:/dhp:ro"]
    depends_on: [postgres-b]
  postgres-b:
    <<: *beside-agent
    profiles: [postgres]
    environment: {<<: *on-postgres, DHP_SIDECAR_NAME: sidecar-b, DHP_SIDECAR_PUBLIC_URL: "https://postgres-b:8470"}
    volumes: ["postgres-dhp-b:/dhp", "cluster:/run/cluster:ro"]
    depends_on: {postgres: {condition: service_healthy}}

  postgres-agent-c:
    <<: *census
    profiles: [postgres]
    volumes: ["postgres-dhp-c:/dhp:ro"]
    depends_on: [postgres-c]
  postgres-c:
    <<: *beside-agent
    profiles: [postgres]
    environment: {<<: *on-postgres, DHP_SIDECAR_NAME: sidecar-c, DHP_SIDECAR_PUBLIC_URL: "https://postgres-c:8470"}
    volumes: ["postgres-dhp-c:/dhp", "cluster:/run/cluster:ro"]
    depends_on: {postgres: {condition: service_healthy}}

  single:
    <<: *sidecar
    profiles: [single]
    command: ["run", "--", "python", "-m", "sidecar.tools.demo.slow_writer", "--pace", "0.1",
              "--pid-file", "/tmp/agent.pid"]
    environment:
      DHP_SIDECAR_PUBLIC_URL: "http://127.0.0.1:${SINGLE_PORT:-8470}"
      # Only this host and this file's containers reach the port. The other services authenticate callers.
      DHP_SIDECAR_INSECURE: "true"
      DHP_SIDECAR_ALLOWED_HOSTS: single
    volumes: ["journal-single:/var/lib/dhp-sidecar"]
    ports: ["127.0.0.1:${SINGLE_PORT:-8470}:8470"]

  pages:
    <<: *example
    profiles: [shared, postgres]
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
    command: ["python", "-m", "examples.demo.invoice", "https://127.0.0.1:${GATEWAY_PORT:-8470}",
              "http://provider:9190", "--key-file", "/run/cluster/client.token"]
    depends_on:
      gateway: {condition: service_healthy}
      provider: {condition: service_started}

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
  dhp-b: {}
  dhp-c: {}
  shared-dhp-b: {}
  shared-dhp-c: {}
  postgres-dhp-b: {}
  postgres-dhp-c: {}
