services:
  rabbitmq:
    image: localhost/rabbitmq:${TAG}
    restart: unless-stopped
    environment:
      RABBITMQ_DEFAULT_USER: shop
      RABBITMQ_DEFAULT_PASS: secret
    volumes:
      - queues:/var/lib/rabbitmq
  web:
    image: localhost/shop:${TAG}
    restart: unless-stopped
    command: rabbitmq
    depends_on: [rabbitmq]
    ports: ["8000:8000"]
    environment:
      AMQP_URL: amqp://shop:secret@rabbitmq
volumes:
  queues:
