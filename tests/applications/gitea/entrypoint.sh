#!/bin/sh
# Generates the settings at the first start, and runs the command as the user git. Gitea adds its own secrets to the settings.
set -eu
settings=$GITEA_CUSTOM/conf/app.ini
if [ ! -e "$settings" ]; then
    mkdir -p /data/git "$GITEA_CUSTOM/conf"
    cat >"$settings" <<END
[server]
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
SQLITE_TIMEOUT = 60000
[repository]
SCRIPT_TYPE = sh
ENABLE_PUSH_CREATE_USER = true
[security]
INSTALL_LOCK = true
SECRET_KEY = $(head -c 30 /dev/urandom | base64)
PASSWORD_HASH_ALGO = pbkdf2_v1
[oauth2]
ENABLED = false
[cron.update_checker]
ENABLED = false
END
fi
chown -R git:git /data
exec gosu git "$@"
