#!/bin/bash
# Copies WordPress into the volume at the first start. Its configuration reads the variables at each request.
set -e
[[ $1 == apache2 ]] || exec "$@"
[[ -e index.php ]] || cp --archive /usr/src/wordpress/. .
[[ -e wp-config.php ]] || install --owner=www-data --mode=644 /dev/stdin wp-config.php <<'END'
<?php
foreach (['DB_HOST', 'DB_NAME', 'DB_USER', 'DB_PASSWORD'] as $name) {
    define($name, getenv("WORDPRESS_$name"));
}
$table_prefix = 'wp_';
eval(getenv('WORDPRESS_CONFIG_EXTRA'));
require_once ABSPATH . 'wp-settings.php';
END
. /etc/apache2/envvars
mkdir -p "$APACHE_RUN_DIR"
rm -f "$APACHE_PID_FILE"
exec "$@"
