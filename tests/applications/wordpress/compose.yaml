services:
  web:
    image: ${REGISTRY}/wordpress:${VERSION}
    restart: always
    depends_on:
      db: {condition: service_healthy}
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: correct-horse
    ports: ["8080:80"]
    volumes: ["html:/var/www/html"]
    stop_grace_period: 1m
  db:
    image: ${REGISTRY}/mariadb:${VERSION}
    command: --skip-name-resolve --innodb-buffer-pool-size=16M --innodb-log-file-size=8M --key-buffer-size=1M
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: correct-horse
    volumes: ["db:/var/lib/mysql"]
    healthcheck:
      test: mariadb -h 127.0.0.1 -u blog -pcorrect-horse -e 'SELECT 1'
      start_period: 5m
      start_interval: 1s
    stop_grace_period: 1m
volumes:
  html:
  db:
