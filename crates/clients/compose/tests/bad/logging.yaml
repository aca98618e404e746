name: x
services:
  a:
    image: a
    logging: {driver: none, options: {max-size: 1m}}
  b:
    image: b
    logging:
      driver: syslog
      options: {syslog-address: "logs:514", max-file: 2, tag: "{{.Nme}}"}
  c:
    image: c
    logging:
      driver: json-file
      options: {mode: blocking, max-buffer-size: 4m, compress: "true", labels-regex: x}
  d:
    image: d
    logging: {options: {colour: x}}
  e:
    image: e
    logging: {driver: gelf, options: {gelf-adress: "udp://logs:1", env-regex: "("}}
