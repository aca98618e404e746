services:
  web:
    image: x
    environment:
      - A: b
      - =c
      - [d]
    command: echo 'open
    entrypoint: echo a && echo b
    env_file: [{required: false}, {path: missing.env, format: cooked}]
