services:
  web:
    image: nginx
    secrets: [pasword, {source: password, mode: 440}, {source: both, target: ../x}]
    configs: [{target: /x}, {source: nowhere, uid: bob}]
    depends_on: {db: {condition: service_helthy}, dbb: {}, gone: {required: false}}
    volumes: [{type: volume, target: /v, volume: {subpath: a}}, {type: volume, source: v, target: /w, volume: {subpath: ../a}}]
    post_start: [{user: root}, {command: []}]
  db:
    image: postgres
    depends_on: [web]
  alone:
    image: x
    depends_on: [alone]
    volumes: [{type: bind, source: /mnt, target: /mnt, bind: {recursive: readonly}}]
secrets:
  password: {file: ./a}
  both: {file: ./a, content: b}
  none: {labels: {a: b}}
  unset: {environment: NOT_SET_ANYWHERE}
  mixed: {external: true, file: ./a}
configs:
  nowhere: {driver: x, content: ""}
volumes:
  v: {external: true, labels: {a: b}}
  w: {driver_opts: {sice: 3}}
