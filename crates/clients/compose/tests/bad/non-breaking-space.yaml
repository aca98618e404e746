name: shop
services:
  web:
    image: a
