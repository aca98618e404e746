services:
  web:
    image: a
    image: b
  web:
    image: c
