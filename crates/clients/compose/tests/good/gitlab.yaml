# GitLab: its settings as Ruby in a variable, ports that are not the container's, limits of open files.
services:
  gitlab:
    image: gitlab/gitlab-ce:18.1.1-ce.0
    container_name: gitlab
    restart: always
    hostname: 'gitlab.example.com'
    environment:
      GITLAB_OMNIBUS_CONFIG: |
        external_url 'https://gitlab.example.com'
        gitlab_rails['gitlab_shell_ssh_port'] = 2424
        puma['worker_processes'] = 2
    ports:
      - '8929:8929'
      - '8443:443'
      - '2424:22'
    volumes:
      - '${GITLAB_HOME:-/srv/gitlab}/config:/etc/gitlab'
      - '${GITLAB_HOME:-/srv/gitlab}/logs:/var/log/gitlab'
      - '${GITLAB_HOME:-/srv/gitlab}/data:/var/opt/gitlab'
    shm_size: '256m'
    ulimits:
      nofile: {soft: 65536, hard: 65536}
      sigpending: 62793
    logging:
      driver: json-file
      options: {max-size: "50m", max-file: "3"}
  runner:
    image: gitlab/gitlab-runner:alpine
    restart: always
    volumes:
      - ./runner:/etc/gitlab-runner
      - /var/run/docker.sock:/var/run/docker.sock
    depends_on: [gitlab]
