x-sentinel: &sentinel
  image: localhost/redis:${TAG}
  restart: always
  command: redis-sentinel /etc/redis/sentinel.conf
  depends_on: [redis-1, redis-2]
  volumes:
    - ./sentinel.conf:/etc/redis/sentinel.conf

services:
  redis-1:
    image: localhost/redis:${TAG}
    restart: always
    command: redis-server --appendonly yes
  redis-2:
    image: localhost/redis:${TAG}
    restart: always
    command: redis-server --appendonly yes --replicaof redis-1 6379
    depends_on: [redis-1]
  sentinel-1: *sentinel
  sentinel-2: *sentinel
  sentinel-3: *sentinel
  web:
    image: localhost/shop:${TAG}
    restart: always
    command: redis
    ports: ["8000:8000"]
    environment:
      SENTINELS: sentinel-1 sentinel-2 sentinel-3
