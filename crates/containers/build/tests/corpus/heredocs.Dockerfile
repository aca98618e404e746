# syntax=docker/dockerfile:1.4
FROM debian:12
SHELL ["/bin/bash", "-eo", "pipefail", "-c"]
RUN <<EOF
apt-get update
apt-get upgrade -y
EOF
RUN <<-"SCRIPT" bash
	echo "tabs are gone: $HOME"
	cat <<INNER
	nested
	INNER
	SCRIPT
RUN python3 <<EOF > /hello
print("hello")
EOF
RUN <<EOT
#!/usr/bin/env python3
print("a program of its own")
EOT
COPY <<-one <<'two' /files/
	first $HOME
	one
second $HOME
two
