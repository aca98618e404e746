ARG PROGRAMS
FROM $PROGRAMS
ENV XDG_DATA_HOME=/data XDG_CONFIG_HOME=/config
VOLUME /data /config
EXPOSE 443
CMD ["caddy", "run", "--config", "/etc/caddy/Caddyfile"]
