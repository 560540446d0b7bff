#!/bin/bash
# Creates the database at the first start, with the init scripts, and runs the server as `postgres`.
set -eu
shopt -s nullglob
[[ $1 != -* ]] || set -- postgres "$@"
[[ $1 == postgres ]] || exec "$@"
if [[ -v POSTGRES_PASSWORD_FILE ]]; then
  POSTGRES_PASSWORD=$(<"$POSTGRES_PASSWORD_FILE")
  export POSTGRES_PASSWORD
  unset POSTGRES_PASSWORD_FILE
fi
chmod 700 "$PGDATA"
((UID)) || exec become postgres "$PGDATA" "$0" "$@"

if [[ ! -s $PGDATA/PG_VERSION ]]; then
  export PGUSER=${POSTGRES_USER:-postgres}
  export PGDATABASE=${POSTGRES_DB:-$PGUSER}
  initdb --username="$PGUSER" --pwfile=<(echo "$POSTGRES_PASSWORD")
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
  pg_ctl start --wait --options="${*:2} -c listen_addresses="
  [[ $PGDATABASE == postgres ]] || createdb
  for script in /docker-entrypoint-initdb.d/*.sql; do psql --set=ON_ERROR_STOP=1 --file="$script"; done
  pg_ctl stop --wait
fi
exec "$@"
