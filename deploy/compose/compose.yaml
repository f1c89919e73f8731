# A cluster of three nodes with TLS on one machine, for trials and for tests of services. From the root of the repository:
#   docker compose --file deploy/compose/compose.yaml up --wait
# It needs Docker Engine 26 or later.
name: unanimo

x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# Each node mounts the whole folder, because a mounted file keeps its old content when an editor replaces the file.
x-node: &node
  <<: *confined
  image: unanimo:0.2.0
  restart: unless-stopped
  # A node needs up to 12 seconds to hand over its leadership and to stop.
  stop_grace_period: 30s
  depends_on:
    certificates:
      condition: service_completed_successfully
  healthcheck:
    test: [CMD, probe, readyz]
    interval: 5s
    start_period: 60s
    start_interval: 1s

services:
  # Makes the certificates at the first start. Each node mounts only its own certificate, and the authority's key stays in the volume.
  certificates:
    <<: *confined
    image: unanimo:0.2.0
    build:
      context: ../..
      dockerfile: deploy/image/Dockerfile
    network_mode: none
    working_dir: /etc/unanimo/certificates
    entrypoint: [sh, -c]
    command: ["test -e operator/tls.crt || unanimo cert init --cluster demo --host 'node-{node}' --folder ."]
    volumes:
      - certificates:/etc/unanimo/certificates

  node-1:
    <<: *node
    environment:
      UNANIMO_NODE: "1"
    volumes:
      - .:/etc/unanimo:ro
      - type: volume
        source: certificates
        target: /certificates
        read_only: true
        volume: {subpath: node-1, nocopy: true}
      - node-1:/var/lib/unanimo

  node-2:
    <<: *node
    environment:
      UNANIMO_NODE: "2"
    volumes:
      - .:/etc/unanimo:ro
      - type: volume
        source: certificates
        target: /certificates
        read_only: true
        volume: {subpath: node-2, nocopy: true}
      - node-2:/var/lib/unanimo

  node-3:
    <<: *node
    environment:
      UNANIMO_NODE: "3"
    volumes:
      - .:/etc/unanimo:ro
      - type: volume
        source: certificates
        target: /certificates
        read_only: true
        volume: {subpath: node-3, nocopy: true}
      - node-3:/var/lib/unanimo

  # For commands: docker compose --file deploy/compose/compose.yaml run --rm operator status node-1:7101
  operator:
    <<: *confined
    image: unanimo:0.2.0
    profiles: [operator]
    entrypoint: [unanimo, --certificates, /etc/unanimo/certificates]
    command: [--help]
    healthcheck:
      disable: true
    volumes:
      - type: volume
        source: certificates
        target: /etc/unanimo/certificates
        read_only: true
        volume: {subpath: operator, nocopy: true}

volumes:
  certificates:
  node-1:
  node-2:
  node-3:
