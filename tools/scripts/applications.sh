# Programs for the images in tests/applications, and their clients. common.sh sources this file.
# shellcheck shell=bash disable=SC2154 # common.sh sets the variables.

# Has an archive NAME.tar for each image, on which its Dockerfile builds.
applications=$root_dir/target/applications

# Unpacks Debian's packages of the servers. Installing them would start them on this machine.
install_applications() {
    install_packages curl git postgresql-client-15 python3-pika restic
    [ ! "$applications/complete" -nt "${BASH_SOURCE[0]}" ] || return 0
    install_forge_tools
    print_step "Unpacking PostgreSQL, MariaDB, WordPress, Gitea, Redis, Caddy, RabbitMQ, Postfix and rsyslog in $applications"
    rm -rf "$applications"
    unpack_packages bookworm "$applications/debian" install --download-only --no-install-recommends busybox-static gosu \
        postgresql-15 mariadb-server-core mariadb-client-core wordpress libapache2-mod-php8.2 git redis-tools caddy rabbitmq-server \
        postfix rsyslog || exit
    pack_applications
    rm -rf "$applications"/{base,debian}
    touch "$applications/complete"
}

# Creates the archives from the unpacked packages.
pack_applications() (
    cd "$applications/debian" || exit
    create_base_system
    pack_image postgres usr/lib/postgresql/15/bin/{postgres,initdb,pg_ctl,pg_isready,psql} \
        usr/lib/postgresql/15/lib/{plpgsql,dict_snowball}.so usr/share/postgresql
    pack_image mariadb usr/sbin/mariadbd usr/bin/{mariadb,mariadb-install-db,my_print_defaults,resolveip} \
        usr/share/mysql/{*.sql,charsets,english}
    # The links lead to other packages, and the scripts are for browsers. Each first start copies these files to a volume.
    find usr/share/wordpress '(' -type l -o -type f -name '*.js' ')' -delete
    pack_image wordpress usr/sbin/apache2 usr/lib/apache2/modules/{mod_{mpm_prefork,authz_core,dir},libphp8.2}.so \
        usr/lib/php/*/{mysqlnd,mysqli,opcache,ctype}.so usr/share/wordpress usr/share/zoneinfo/{Etc,UTC,tzdata.zi,zone.tab}
    cp "$forge_tools/bin/gitea" usr/bin
    pack_image gitea usr/bin/{gitea,git} usr/share/git-core/templates
    # This program is Redis' server if it is called by that name.
    ln -s redis-check-rdb usr/bin/redis-server
    pack_image redis usr/bin/redis-{check-rdb,server,cli}
    pack_image caddy usr/bin/caddy
    pack_image rabbitmq usr/bin/erl usr/lib/{erlang,rabbitmq}
    pack_image postfix usr/sbin/post{conf,drop,fix,log,queue,super} usr/lib/postfix/{sbin,*.so} etc/postfix
    pack_image rsyslog usr/sbin/rsyslogd usr/lib/*/rsyslog/{imudp,lmnet}.so
)

# Creates the files that all images have: busybox, and gosu, with which their entrypoints change the user.
create_base_system() {
    local base=$applications/base name
    mkdir -p "$base"/{etc,root,run,usr/bin}
    cp --parents bin/busybox usr/sbin/gosu "$base"
    mkdir -m 1777 "$base/tmp"
    for name in $(bin/busybox --list); do [ "$name" = busybox ] || ln -s busybox "$base/bin/$name"; done
    ln -s /bin/busybox "$base/usr/bin/env"
    echo 'root:x:0:0:root:/root:/bin/sh' >"$base/etc/passwd"
    echo 'root:x:0:' >"$base/etc/group"
}

# pack_image NAME PATH...: writes an OCI archive with the base system, these files of the working directory, and their libraries. Its
# layer is not compressed. `wharf image import` would compress it in each test, and each node would have to decompress it.
pack_image() {
    local work=$applications/$1 type=application/vnd.oci.image layer config manifest
    mkdir -p "$work/blobs/sha256"
    cp -a "$applications/base" "$work/root"
    copy_with_libraries . "$work/root" "${@:2}"
    layer=$(tar -C "$work/root" -c . | store_blob "$work" "$type.layer.v1.tar")
    config=$(printf '{"os":"linux","architecture":"%s","config":{"Env":["PATH=%s"]},"rootfs":{"type":"layers","diff_ids":["%s"]}}' \
        "$(dpkg --print-architecture)" /usr/local/bin:/usr/sbin:/usr/bin:/bin "$(grep -o 'sha256:[0-9a-f]*' <<<"$layer")" |
        store_blob "$work" "$type.config.v1+json")
    manifest=$(printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' "$type.manifest.v1+json" "$config" "$layer" |
        store_blob "$work" "$type.manifest.v1+json")
    printf '{"schemaVersion":2,"manifests":[%s]}' "$manifest" >"$work/index.json"
    echo '{"imageLayoutVersion":"1.0.0"}' >"$work/oci-layout"
    tar -C "$work" -cf "$work.tar" oci-layout index.json blobs
    rm -rf "$work"
}

# store_blob DIRECTORY MEDIA_TYPE: stores standard input in an OCI layout, and prints its descriptor.
store_blob() {
    local digest
    digest=$(tee "$1/blob" | sha256sum | cut -d ' ' -f 1)
    printf '{"mediaType":"%s","digest":"sha256:%s","size":%s}' "$2" "$digest" "$(stat -c %s "$1/blob")"
    mv "$1/blob" "$1/blobs/sha256/$digest"
}
