#!/bin/bash
# Runs the server as `redis`. Any other command stays root, and so does `redis-sentinel`.
set -eu
[[ $1 != -* ]] || set -- redis-server "$@"
[[ $1 == redis-server ]] || exec "$@"
((UID)) || exec become redis . "$0" "$@"
umask 077
# The official image is compiled with this default.
exec "$@" --protected-mode no
