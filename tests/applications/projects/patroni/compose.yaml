x-member: &member
  image: localhost/patroni:${TAG}
  restart: unless-stopped
  depends_on: [etcd]

services:
  etcd:
    image: localhost/patroni:${TAG}
    restart: unless-stopped
    command: etcd
    environment:
      ETCD_DATA_DIR: /var/lib/postgresql/data/etcd
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd:2379
    volumes:
      - etcd:/var/lib/postgresql/data
  patroni1:
    <<: *member
    hostname: patroni1
    volumes:
      - ./patroni.yml:/etc/patroni.yml:ro
      - patroni1:/var/lib/postgresql/data
  patroni2:
    <<: *member
    hostname: patroni2
    volumes:
      - ./patroni.yml:/etc/patroni.yml:ro
      - patroni2:/var/lib/postgresql/data
  web:
    image: localhost/shop:${TAG}
    restart: unless-stopped
    command: postgres
    ports: ["8000:8000"]
    environment:
      DATABASE_URL: postgresql://postgres:secret@patroni1,patroni2/postgres?target_session_attrs=read-write
volumes:
  etcd:
  patroni1:
  patroni2:
