services:
  elasticsearch:
    image: docker.elastic.co/elasticsearch/elasticsearch:${ELASTIC_VERSION:-8.14.1}
    volumes:
      - elasticsearch:/usr/share/elasticsearch/data
    ports:
      - 9200:9200
      - 9300:9300
    environment:
      node.name: elasticsearch
      ES_JAVA_OPTS: -Xms512m -Xmx512m
      ELASTIC_PASSWORD: ${ELASTIC_PASSWORD:-changeme}
      discovery.type: single-node
    ulimits:
      memlock: {soft: -1, hard: -1}
      nofile: 65536
    sysctls:
      net.core.somaxconn: 1024
    healthcheck:
      test: ["CMD-SHELL", "curl -s http://localhost:9200 | grep -q 'missing authentication credentials'"]
      interval: 10s
      timeout: 10s
      retries: 120
    restart: unless-stopped
  logstash:
    image: docker.elastic.co/logstash/logstash:${ELASTIC_VERSION:-8.14.1}
    ports:
      - 5044:5044
      - 50000:50000/tcp
      - 50000:50000/udp
      - 9600:9600
    environment:
      LS_JAVA_OPTS: -Xms256m -Xmx256m
    restart: unless-stopped
  kibana:
    image: docker.elastic.co/kibana/kibana:${ELASTIC_VERSION:-8.14.1}
    ports:
      - 5601:5601
    restart: unless-stopped
volumes:
  elasticsearch:
