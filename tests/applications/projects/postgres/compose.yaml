x-shop: &shop
  image: localhost/shop:${TAG}
  restart: unless-stopped
  init: true
  environment:
    DATABASE_URL: postgresql://shop:secret@db/shop?sslmode=verify-full&sslrootcert=/certs/server.crt
  volumes:
    - ./server.crt:/certs/server.crt:ro
  depends_on:
    db: {condition: service_healthy}

services:
  db:
    image: localhost/postgres:${TAG}
    restart: unless-stopped
    command: -c ssl=on -c ssl_cert_file=/certs/server.crt -c ssl_key_file=/certs/server.key
    shm_size: 128mb
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes:
      - ./server.crt:/certs/server.crt:ro
      - ./server.key:/certs/server.key:ro
      - ./init:/docker-entrypoint-initdb.d
    healthcheck:
      test: pg_isready -h localhost -U shop
      interval: 5s
      retries: 20
  web:
    <<: *shop
    command: postgres
    ports: ["8000:8000"]
  worker:
    <<: *shop
    command: worker
secrets:
  password:
    file: ./password.txt
