services:
  db:
    image: mariadb:lts
    restart: always
    command: --transaction-isolation=READ-COMMITTED
    volumes: [db:/var/lib/mysql]
    environment: &db
      MYSQL_PASSWORD: ${MYSQL_PASSWORD:-nc}
      MYSQL_DATABASE: nextcloud
      MYSQL_USER: nextcloud
  redis:
    image: redis:alpine
    restart: always
  app:
    image: nextcloud:apache
    restart: always
    ports:
      - 127.0.0.1:8080:80
    volumes:
      - nextcloud:/var/www/html
    environment:
      <<: *db
      MYSQL_HOST: db
      REDIS_HOST: redis
  cron:
    image: nextcloud:apache
    restart: always
    volumes: [nextcloud:/var/www/html]
    entrypoint: /cron.sh
volumes: {db: , nextcloud: }
