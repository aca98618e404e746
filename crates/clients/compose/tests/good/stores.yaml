# Secrets, configs, volumes, order and hooks in all their forms.
name: stores
services:
  web:
    image: nginx:1.27
    secrets:
      - password
      - source: token
        target: api/token
        uid: "103"
        gid: "103"
        mode: 0440
      - {source: certificate, target: /etc/ssl/site.pem}
    configs:
      - site
      - {source: motd, target: /etc/motd, mode: 0644}
    depends_on:
      db: {condition: service_healthy, restart: true}
      cache: {condition: service_started, required: false}
      migrate: {condition: service_completed_successfully}
    volumes:
      - {type: volume, source: data, target: /data, volume: {subpath: web/static, nocopy: true}}
    post_start:
      - command: ["/bin/warm", "--all"]
        user: root
        privileged: true
        working_dir: /srv
        environment: [A=1, "B=x$$y"]
    pre_stop:
      - command: /bin/drain now
  db:
    image: postgres:16
    secrets: [password]
    volumes: [data:/var/lib/postgresql/data, archive:/archive]
  cache:
    image: redis:7
  migrate:
    image: postgres:16
    depends_on: [db]
secrets:
  password: {file: ./password.txt, labels: {of: db}}
  token: {environment: HOME}
  certificate: {external: true, name: site-2026}
configs:
  site: {content: "server { root $${DIR}; }\n"}
  motd: {file: ./motd, name: the-motd}
volumes:
  data:
  archive: {external: true}
  share: {driver: local, driver_opts: {type: nfs, o: "addr=10.0.0.1,rw", device: ":/export"}, labels: [a=b]}
