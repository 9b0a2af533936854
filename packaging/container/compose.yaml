# One node; the same file runs on each machine. See docs/install.md.
services:
  shimai:
    image: localhost/shimai
    container_name: shimai
    build: { context: ../.., dockerfile: packaging/container/Containerfile }
    command: [daemon, --config, /etc/drbd.d/data.res, --http-listen, "127.0.0.1:9942"]
    # NBD over TCP only if `.env` beside this file asks for it.
    environment: [SHIMAI_CONFIG=/etc/drbd.d/data.res, SHIMAI_NBD_LISTEN]
    # The configuration knows the machine by its name and its addresses.
    network_mode: host
    devices: [/dev/vg/data]
    volumes: ["/etc/drbd.d:/etc/drbd.d:ro", "/run/shimai:/run/shimai", "state:/var/lib/shimai"]
    cap_drop: [ALL]
    cap_add: [NET_ADMIN, NET_RAW]
    # The default profile forbids io_uring. With that profile shimai uses threads, which need more CPU time.
    security_opt: [seccomp=unconfined, "no-new-privileges:true"]
    ulimits: { memlock: -1 }
    # Podman starts no others at boot.
    restart: always
    stop_grace_period: 2m
volumes:
  state:
