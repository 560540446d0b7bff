services:
  db:
    image: kybern/busybox:1
    command: [sleep, "900"]
    restart: always
    stop_grace_period: 1s
    environment:
      EDITION: $EDITION
    volumes:
      - ./data:/data
      - index:/index
volumes:
  index:
