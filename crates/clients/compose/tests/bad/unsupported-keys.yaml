models: {a: {}}
services:
  web:
    build: {context: ., sbom: true}
    image: nginx
    container_name: web
    depends_on: [db]
    networks: [front]
    network_mode: "service:db"
  db:
    image: postgres
    links: [web]
    ports: ["5432:5432/sctp"]
    volumes: [{type: npipe, source: a, target: /b}]
networks:
  front: {driver: overlay}
