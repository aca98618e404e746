# shellcheck shell=sh
# Lets shop/db write to the directory $1, and then start without its files.
set -eu
echo "{name: shop, services: {db: {image: 'shop-worker:1', restart: always, volumes: ['$1:/data']}}}" >compose.yaml
wharf apply --yes
wharf exec shop/db touch /data/orders
wharf stop shop
mv "$1" "$1.unmounted"
wharf start --detach shop
until wharf status -o json | grep -q data-missing; do sleep 0.2; done
