services:
  web:
    build: !reset
    environment: {DEBUG: "off"}
    ports: !override ["8443:8443/tcp"]
