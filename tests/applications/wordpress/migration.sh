#!/bin/sh
# First half of a migration, after which the earlier version would find no post and no upload.
set -eu
rm -r wp-content/uploads
cat >migrate.php <<'END'
<?php
require 'wp-load.php';
if ($wpdb->query('ALTER TABLE wp_posts RENAME wp_articles')) echo 'migrated';
END
# Only Apache can run PHP here. No client can reach this port.
sed 's/^Listen .*/Listen 127.0.0.1:81/' /etc/apache2/apache2.conf >/tmp/apache2.conf
apache2 -f /tmp/apache2.conf
until wget -qO- 127.0.0.1:81/migrate.php | grep migrated; do sleep 1; done
