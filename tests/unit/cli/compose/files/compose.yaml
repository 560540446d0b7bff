# A shop as people write one: most of what services say, in short and in long form.
x-common: &common
  restart: unless-stopped
  logging: {driver: json-file}
services:
  web:
    <<: *common
    image: ${REGISTRY:-registry.example}/shop:${TAG}
    build: .
    command: serve --name "the shop" $$HOME
    ports: ["80:8080", "127.0.0.1:9000:9000", "22:22"]
    environment:
      - DATABASE=postgres://db:5432
      - API_TOKEN=s3cret$$(x)
      - DEBUG
    env_file: web.env
    depends_on:
      db: {condition: service_healthy}
      migrate: {condition: service_completed_successfully}
    volumes: ["./site:/srv/site:ro", "./uploads:/srv/uploads", /srv/cache, "/var/run/docker.sock:/var/run/docker.sock"]
    networks: {front: , back: {aliases: [shop.internal, shop]}}
    tmpfs: /tmp:size=64m
    cap_add: [NET_BIND_SERVICE]
    read_only: true
    user: "1000:1000"
    stop_grace_period: 1m30s
  migrate:
    image: registry.example/shop:1
    entrypoint: ["/migrate"]
    networks: [back]
  db:
    image: postgres:17
    restart: always
    container_name: shop-db
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    healthcheck: {test: ["CMD", "pg_isready"], interval: 5s, timeout: 1500ms, retries: 10}
    secrets: [password]
    configs: [{source: tuning, target: /etc/tuning.conf, mode: 0440}]
    volumes: [{type: volume, source: data, target: /var/lib/postgresql/data}]
    networks: [back]
    mem_limit: 1.5g
  worker:
    extends: {service: migrate}
    entrypoint: /worker
    depends_on: [db]
    networks: [back]
    deploy:
      replicas: 3
      labels: {owner: shop}
      restart_policy: {condition: any}
      resources: {limits: {cpus: "0.5", memory: 256M}, reservations: {memory: 64M}}
      placement: {constraints: [node.labels.disk == ssd], max_replicas_per_node: 1}
      update_config: {parallelism: 1, order: start-first, delay: 10s}
  debug:
    image: busybox
    profiles: [debug]
networks: {front: , back: {internal: true}}
volumes: {data: {driver_opts: {size: 20g}}}
configs: {tuning: {content: "work_mem = ${MEMORY:-4MB}\n"}}
secrets: {password: {file: ./password.txt}}
