services:
  a: {image: x, extends: b}
  b: {extends: {service: c}}
  c: {extends: {service: a}}
  d: {image: x, extends: nobody}
  e: {image: x, extends: {service: x, file: missing.yaml}}
  f: {image: x, extends: {file: missing.yaml}}
  g: {image: x, extends: [a]}
