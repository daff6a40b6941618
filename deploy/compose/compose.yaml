# Three cosigners in containers on one host. For testnets only: anyone who compromises this host has the key.
#
# Load the image, and run this as root in this directory:
#
#   install -m 0644 tmpfiles.conf /etc/tmpfiles.d/cosigner-compose.conf
#   systemd-tmpfiles --create cosigner-compose.conf
#   cosigner split-key --key-file priv_validator_key.json --chain-id test-1 --threshold 2 --never-signed \
#       --cosigner cosigner-1:2222 --cosigner cosigner-2:2222 --cosigner cosigner-3:2222 --validator tcp://10.0.0.1:26659
#   chown -R 65532:65532 shares
#   COSIGNER_IMAGE=cosigner:VERSION docker compose up --detach
#
# Stop a cosigner with `docker compose stop`, because Docker restarts a drained container.

x-cosigner: &cosigner
  image: ${COSIGNER_IMAGE:?set it to the image name, for example cosigner:0.4.0}
  pull_policy: never
  restart: unless-stopped
  # Allows in-flight signing requests to finish.
  stop_grace_period: 20s
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  # Disable core dumps and swap so that keys in memory never reach the disk.
  ulimits: { core: 0, memlock: -1 }
  mem_limit: 512m
  memswap_limit: 512m
  environment:
    COSIGNER_OPS_LISTEN: 0.0.0.0:2223
  healthcheck:
    test: [CMD, cosigner, status]
    interval: 10s

services:
  cosigner-1:
    <<: *cosigner
    ports: ["127.0.0.1:2231:2223"]
    volumes:
      - { type: bind, source: ./shares/cosigner-1, target: /var/lib/cosigner, bind: { create_host_path: false } }
      # Holds the boot record in the host's memory, so that a restarted cosigner can verify that its disk was not
      # rolled back. tmpfiles.conf creates the directory.
      - { type: bind, source: /run/cosigner-1, target: /run/cosigner, bind: { create_host_path: false } }
  cosigner-2:
    <<: *cosigner
    ports: ["127.0.0.1:2232:2223"]
    volumes:
      - { type: bind, source: ./shares/cosigner-2, target: /var/lib/cosigner, bind: { create_host_path: false } }
      - { type: bind, source: /run/cosigner-2, target: /run/cosigner, bind: { create_host_path: false } }
  cosigner-3:
    <<: *cosigner
    ports: ["127.0.0.1:2233:2223"]
    volumes:
      - { type: bind, source: ./shares/cosigner-3, target: /var/lib/cosigner, bind: { create_host_path: false } }
      - { type: bind, source: /run/cosigner-3, target: /run/cosigner, bind: { create_host_path: false } }
