#!/bin/bash
# Creates the database and its user at the first start, and runs the server as `mysql`.
set -eu
[[ $1 != -* ]] || set -- mariadbd "$@"
[[ $1 == mariadbd ]] || exec "$@"
((UID)) || exec become mysql /var/lib/mysql "$0" "$@"

if [[ ! -d /var/lib/mysql/mysql ]]; then
  mariadb-install-db --datadir=/var/lib/mysql --skip-test-db --skip-name-resolve
  "$@" --bootstrap <<END
FLUSH PRIVILEGES;
ALTER USER root@localhost IDENTIFIED BY '$MARIADB_ROOT_PASSWORD';
CREATE DATABASE $MARIADB_DATABASE;
GRANT ALL ON $MARIADB_DATABASE.* TO $MARIADB_USER IDENTIFIED BY '$MARIADB_PASSWORD';
END
fi
exec "$@"
