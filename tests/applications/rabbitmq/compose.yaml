services:
  broker:
    image: ${REGISTRY}/rabbitmq:${VERSION}
    # The server finds its data by this name.
    hostname: warren
    restart: always
    environment:
      BROKER_USER: shop
      BROKER_PASSWORD: correct-horse
      # One scheduler of each kind, without busy waiting.
      RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS: +S 1:1 +SDcpu 1:1 +sbwt none +sbwtdcpu none +sbwtdio none
    ports: ["5672:5672"]
    volumes: ["data:/var/lib/rabbitmq"]
    ulimits: {nofile: 4096}
    stop_grace_period: 1m
volumes:
  data:
