FROM composer:2 AS vendor
WORKDIR /app
COPY composer.json composer.lock ./
RUN --mount=type=secret,id=composer_auth,target=/root/.composer/auth.json,required=false \
    composer install --no-dev --no-scripts --prefer-dist
FROM node:20 AS assets
WORKDIR /app
COPY package*.json vite.config.js ./
RUN --mount=type=secret,id=npmrc,env=NPM_TOKEN npm ci
COPY resources resources
RUN npm run build
FROM php:8.3-fpm-alpine
COPY --from=mlocati/php-extension-installer /usr/bin/install-php-extensions /usr/local/bin/
RUN install-php-extensions pdo_mysql redis
WORKDIR /var/www
COPY --chown=www-data . .
COPY --from=vendor --chown=www-data:www-data /app/vendor ./vendor
COPY --from=assets /app/public/build ./public/build
CMD ["php-fpm"]
