# The README's lines in release 0.6.0.
services:
  agent:
    image: my-agent    # yours, unchanged. Add the lines below
    environment: {LD_PRELOAD: /dhp/attach.so}
    volumes: ["dhp:/dhp:ro"]
    depends_on: [sidecar]
    <<: &in-pod {network_mode: "service:pod", restart: always, stop_grace_period: 35s}
  sidecar:
    image: dhp-sidecar
    command: run --attach /dhp --insecure --public-url http://127.0.0.1:8470
    volumes: ["dhp:/dhp", "journal:/var/lib/dhp-sidecar"]
    depends_on: {pod: {condition: service_started, restart: true}}
    <<: *in-pod
  # Holds the network, so that either of the two can restart alone.
  pod: {image: dhp-sidecar, entrypoint: [sleep, infinity], init: true, restart: always,
        stop_grace_period: 35s, ports: ["127.0.0.1:8470:8470"]}
volumes: {dhp: {}, journal: {}}
