services:
  web:
    image: ${IMAGE:?set IMAGE to what should run}
    command: [echo, $1, "${A", "${A:b}", "${}"]
    hostname: cost$
