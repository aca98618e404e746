#!/bin/sh
# Takes over the data directory as root, and continues as the server's user. The first start creates a database and its user.
# The arguments are options of the server.
set -eu
if [ "$(id -u)" = 0 ]; then
    mkdir -p /run/mysqld
    chown -R mysql:mysql /var/lib/mysql /run/mysqld
    exec gosu mysql "$0" "$@"
fi
if [ ! -d /var/lib/mysql/mysql ]; then
    cat >/tmp/setup.sql <<END
FLUSH PRIVILEGES;
CREATE DATABASE $MARIADB_DATABASE;
GRANT ALL ON $MARIADB_DATABASE.* TO '$MARIADB_USER'@'%' IDENTIFIED BY '$MARIADB_PASSWORD';
END
    mariadb-install-db --datadir=/var/lib/mysql --skip-test-db --extra-file=/tmp/setup.sql "$@"
    rm /tmp/setup.sql
fi
exec mariadbd --datadir=/var/lib/mysql "$@"
