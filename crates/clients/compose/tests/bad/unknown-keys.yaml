services:
  web:
    imag: nginx
    image: nginx
    replicas: 3
    healthchek: {test: "true"}
    deploy:
      updat_config: {paralelism: 1}
servces: {}
