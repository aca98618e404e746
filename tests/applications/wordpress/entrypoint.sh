#!/bin/sh
# The first start copies WordPress to the volume, and generates its settings. Apache changes the user itself.
set -eu
if [ ! -e wp-config.php ]; then
    cp -R /usr/share/wordpress/. .
    # The keys sign the cookies, so new keys would end each login.
    cat >wp-config.php <<END
<?php
foreach (['DB_HOST', 'DB_NAME', 'DB_USER', 'DB_PASSWORD'] as \$name) define(\$name, getenv("WORDPRESS_\$name"));
$(for key in AUTH LOGGED_IN NONCE; do echo "define('${key}_KEY', '$(head -c 30 /dev/urandom | base64)');"; done)
// WordPress must not contact its makers' servers.
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
\$table_prefix = 'wp_';
require ABSPATH . 'wp-settings.php';
END
    chown -R www-data:www-data .
fi
# The file outlives a killed server.
rm -f /run/apache2.pid
exec "$@"
