#!/bin/bash
# Runs the server and its tools as `rabbitmq`. The server reads the RABBITMQ_ variables itself.
set -eu
[[ $1 == rabbitmq* ]] || exec "$@"
((UID)) || exec become rabbitmq /var/lib/rabbitmq "$0" "$@"
exec "$@"
