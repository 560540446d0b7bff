#!/bin/bash
# Tells the other members this container's address. The image also runs etcd.
set -eu
[[ $1 == patroni ]] || exec "$@"
address=$(hostname --ip-address)
export PATRONI_NAME=${PATRONI_NAME:-$HOSTNAME}
export PATRONI_RESTAPI_LISTEN=0.0.0.0:8008 PATRONI_RESTAPI_CONNECT_ADDRESS=$address:8008
export PATRONI_POSTGRESQL_LISTEN=0.0.0.0:5432 PATRONI_POSTGRESQL_CONNECT_ADDRESS=$address:5432
exec "$@"
